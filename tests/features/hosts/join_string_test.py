import json

import pytest
from msgspec.structs import replace

from caserver.client import ClientError
from caserver.client.join_file import read_join
from caserver.common.join_string import is_server, parse_join
from tests.testkit.host.join_files import JOIN, SECRET

WORD = JOIN.reveal()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text", [WORD, f" '{WORD}'\r\n", f"JoinToken: {SECRET}\nJoin:  {WORD}\nServices: web\n", json.dumps({"Join": WORD})]
)
def test_the_string_is_found_as_people_save_it(tmp_path, text, encoding):
    (tmp_path / "join").write_text(text, encoding)

    assert read_join(tmp_path / "join") == JOIN


def test_the_string_says_whether_its_servers_are_fixed():
    for each in (replace(JOIN, fixed=True), replace(JOIN, servers=("only:8501",))):
        assert parse_join(each.reveal()) == each


def test_every_cut_and_every_changed_character_is_noticed():
    cut = [WORD[:at] for at in range(len(WORD))] + [f"{WORD[:at]}\n{WORD[at:]}" for at in range(1, len(WORD))]
    changed = [WORD[:at] + ("7" if each != "7" else "8") + WORD[at + 1 :] for at, each in enumerate(WORD)]

    for text in cut + changed:
        with pytest.raises(ValueError, match="join string") as caught:
            parse_join(text)
        assert SECRET[:8] not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (SECRET, "has no join string"),
        ("", "it is empty"),
        (replace(JOIN, services=()).reveal(), "was cut or changed"),
        (WORD[:-20], "was cut or changed"),
        (f"{WORD}\n{WORD[:-1]}", "has several join strings"),
        (WORD.replace("join-1", "join-2"), "of a later release"),
    ],
)
def test_a_wrong_file_is_named_with_its_fault(tmp_path, text, fault):
    (tmp_path / "join").write_text(text)

    with pytest.raises(ClientError, match=f"{tmp_path}/join.*{fault}") as caught:
        read_join(tmp_path / "join")
    assert caught.value.remedy


def test_a_string_with_the_word_only_allows_no_other_servers():
    assert replace(JOIN, fixed=True).reveal().startswith("caserver-join-1/only,ca1:8501,")
    assert WORD.startswith("caserver-join-1/ca1:8501,")


def test_a_server_needs_a_host_and_a_possible_port():
    texts = "ca1:1", "[::1]:65535", "ca1:0", "ca1:65536", "ca1", "ca1/x:1"

    assert [each for each in texts if is_server(each)] == ["ca1:1", "[::1]:65535"]
