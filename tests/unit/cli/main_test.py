from __future__ import annotations

import pytest

from caserver.cli import main
from caserver.cli.frame.verbs import VERBS
from caserver.cli.manual.overview import GROUPS
from caserver.commands import ROWS

NAMES = [row.name for row in ROWS]


def test_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["version"], {}) == 0
    assert capsys.readouterr().out.startswith("caserver v")


@pytest.mark.parametrize("word", ["-v", "-version", "--version"])
def test_version_by_flag(word: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([word], {}) == 0
    assert capsys.readouterr().out.startswith("caserver v")


def test_the_help_of_the_released_status_promises_no_verdict(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "status", "-h"], {}) == 0

    text = " ".join(capsys.readouterr().out.split())
    assert "The exit code is 0 even if the CA has a problem" in text
    assert "For a verdict, use `caserver status`" in text


@pytest.mark.parametrize("verb", VERBS)
def test_every_command_has_help_with_an_example(verb: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*verb.split(), "-h"], {}) == 0

    out, err = capsys.readouterr()
    assert out.split("\n\n")[0].replace("\n", " ") == VERBS[verb].description.split("\n\n")[0]
    assert f"Usage: caserver {verb}" in out
    assert f"Example:\n\n      $ caserver {verb}" in out
    assert err == ""


@pytest.mark.parametrize("group", [group for group in GROUPS if group])
def test_every_group_lists_its_commands(group: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*group.split(), "-h"], {}) == 0

    out = capsys.readouterr().out
    inside = [verb.removeprefix(group).strip() for verb in VERBS if verb.startswith(group)]
    assert inside
    assert all(f"    {verb} " in out for verb in inside)


def test_the_overview_fits_on_a_screen_and_leads_to_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["-h"], {}) == 0
    overview = capsys.readouterr().out
    assert main([], {}) == 127
    assert capsys.readouterr() == ("", overview)
    assert len(overview.splitlines()) <= 30
    assert all(f"    {words} " in overview for words in ("server", "cert", "tokens", "cluster"))
    assert "`caserver help commands`" in overview

    assert main(["help", "commands"], {}) == 0
    assert [line.strip().partition("  ")[0] for line in capsys.readouterr().out.splitlines()] == sorted(NAMES)


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["snapshto", "save"], 127, '"snapshto" is not a command; did you mean "caserver snapshot"?'),
        (["withdraw"], 127, '"withdraw" is not a command; did you mean "caserver roots withdraw"?'),
        (["servers"], 127, '"servers" is not a command; did you mean "caserver cluster"?'),
        (["hosts", "delte"], 1, '"delte" is not a command; did you mean "caserver hosts delete"?'),
        (["operator", "add-peer"], 1, '"add-peer" is not a command; did you mean "caserver operator raft add-peer"?'),
        (["connect", "cas"], 1, '"cas" is not a command; did you mean "caserver connect ca"?'),
        (["acl", "token", "lst", "-h"], 1, '"lst" is not a command; did you mean "caserver acl token list"?'),
    ],
)
def test_a_mistyped_command_gets_a_suggestion_and_consuls_exit_code(
    words: list[str], code: int, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(words, {}) == code

    assert capsys.readouterr() == ("", f"{message}\n")


@pytest.mark.parametrize(
    ("words", "code"), [([], 127), (["frob"], 127), (["connect", "ca"], 1), (["connect", "ca", "frob"], 1)]
)
def test_an_unknown_command_gets_the_list_and_consuls_exit_code(
    words: list[str], code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(words, {}) == code

    out, err = capsys.readouterr()
    assert (out, "Usage: caserver " in err) == ("", True)


def test_a_flag_without_its_dash_does_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "rotate", "dry-run"], {}) == 1
    assert 'unexpected argument "dry-run"' in capsys.readouterr().err


def test_an_unknown_flag_is_reported_first_and_last(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "get-config", "-nope"], {}) == 1

    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == "flag provided but not defined: -nope"
    assert lines[-1] == "Failed to parse args: flag provided but not defined: -nope"
