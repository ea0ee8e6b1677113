"""The strict JSON decoder and its limits."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.common.text import untrusted_json

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "invalid JSON: Expecting value: line 1 column 1 (char 0)"),
        ('{"a":\n  1 "b": 2}', "invalid JSON: Expecting ',' delimiter: line 2 column 5 (char 10)"),
        ("{} x", "invalid JSON: Extra data: line 1 column 4 (char 3)"),
        ("[NaN]", "invalid JSON: NaN is not a number"),
        ("-Infinity", "invalid JSON: -Infinity is not a number"),
        ('{"a":1,"b":{"c":1,"d":2,"c":2}}', 'key "c" is given twice in one object'),
        ("[1e999]", "json: cannot unmarshal number 1e999 into Go value of type float64"),
        ("[" * 4000 + "]" * 4000, "exceeded max depth"),
        (f"[{'0,' * untrusted_json.MAX_VALUES}0]", "more than 5000 values"),
        (f"[{'[],' * untrusted_json.MAX_VALUES}0]", "more than 5000 values"),
        (f"{'[' * untrusted_json.MAX_VALUES}[", "more than 5000 values"),
    ],
)
def test_faults(text: str, message: str):
    with pytest.raises(ValueError) as caught:
        untrusted_json.decode(text)

    assert str(caught.value) == message


@pytest.mark.slow
@given(VALUES)
def test_valid_json_is_read(value: object):
    assert untrusted_json.decode(json.dumps(value)) == value


@pytest.mark.slow
@given(VALUES, st.data())
def test_every_broken_document_has_a_message(value: object, data: st.DataObject):
    text = json.dumps(value)
    at = data.draw(st.integers(0, len(text)))
    broken = text[:at] + data.draw(st.text(alphabet='{}[]",:0.e-+tfn\\ux ', max_size=2)) + text[at + 1 :]
    try:
        untrusted_json.decode(broken)
    except ValueError as exc:
        message = str(exc)
    else:
        return

    assert message.startswith(("invalid JSON: ", "key ", "json: "))


def test_numbers_are_read_as_in_go():
    assert repr(untrusted_json.decode("[3600000000000.0, 1e3, 0.5, 18446744073709551615, -0, 1e21]")) == (
        "[3600000000000, 1000, 0.5, 18446744073709551615, 0, 1e+21]"
    )
    assert untrusted_json.decode("9" * 25) == 1e25


def test_lone_surrogates_are_replaced():
    assert untrusted_json.decode('{"\\ud800": ["a\\udfffb", "\\ud83d\\ude00"]}') == {
        "\ufffd": ["a\ufffdb", "\U0001f600"]
    }


@pytest.mark.parametrize(
    ("value", "name"),
    [(None, "null"), (True, "bool"), (1, "number"), (1.5, "number"), ("", "string"), ({}, "object"), ([], "array")],
)
def test_type_names(value: object, name: str):
    assert untrusted_json.type_name(value) == name


@pytest.mark.parametrize("depth", [101, 600, 3000])
@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a":', "}")])
def test_deep_nesting_is_a_fault(depth: int, opening: str, closing: str):
    with pytest.raises(ValueError, match="exceeded max depth"):
        untrusted_json.decode(opening * depth + "1" + closing * depth)


def test_normal_nesting_is_read_on_a_deep_stack():
    value: object = untrusted_json.decode("[" * untrusted_json.MAX_DEPTH + "]" * untrusted_json.MAX_DEPTH)
    for _ in range(untrusted_json.MAX_DEPTH - 1):
        assert isinstance(value, list)
        (value,) = value
    assert value == []
