"""The public interface only grows."""

import pytest

from tests.releases import interface


@pytest.fixture(scope="module")
def offered():
    return interface.offered()


def test_everything_that_a_release_has_offered_is_still_offered(offered):
    assert interface.broken(interface.read(), offered) == [], "restore these; never remove a line of interface.txt"


def test_a_new_item_needs_no_line_until_its_release(offered):
    new = {"route GET /v1/new", *interface.python("caserver.client.new", lambda required: required)}

    assert interface.broken(interface.read(), offered | new) == []


@pytest.mark.parametrize(
    "item",
    [
        "route GET /v1/connect/ca/roots ?pem",
        "route GET /v1/connect/ca/roots answers .Roots[].RootCert",
        "command connect ca leaf -key-out=VALUE",
        "setting agent limits.http_strangers_per_second",
        "metric prometheus caserver_leaves_signed counter",
        "python caserver.client.ConnectionFailed is ClientError",
    ],
)
def test_a_lost_item_is_found(offered, item):
    assert f"gone: {item}" in interface.broken(interface.read(), offered - {item})


@pytest.mark.parametrize(
    ("changed", "is_compatible"),
    [
        (lambda a, b=1, c=2, **more: (a, b, c, more), True),
        (lambda a=0, b=1: (a, b), True),
        (lambda a: a, False),
        (lambda a, b: (a, b), False),
        (lambda a, b=2: (a, b), False),
        (lambda x, b=1: (x, b), False),
        (lambda a, c=2, b=1: (a, b, c), False),
        (lambda a, *, b=1: (a, b), False),
        (lambda a, /, b=1: (a, b), False),
        (lambda a, b=1, *, c: (a, b, c), False),
    ],
)
def test_a_signature_must_accept_every_former_call(changed, is_compatible):
    listed = set(interface.python("f", lambda a, b=1: (a, b)))

    assert (interface.broken(listed, set(interface.python("f", changed))) == []) == is_compatible


def test_the_command_only_adds(tmp_path):
    file = tmp_path / "interface.txt"
    file.write_text("b\n")

    assert interface.append({"a", "b"}, file) == []
    assert interface.append({"a", "c"}, file) == ["gone: b"]
    assert file.read_text() == "a\nb\n"
