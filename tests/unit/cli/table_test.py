"""Rules that hold for every command of the table."""

from __future__ import annotations

import re
import shlex
from importlib import import_module
from pathlib import Path

import pytest

import caserver.cli
from caserver.cli import main
from caserver.cli.frame.flags import UsageError
from caserver.cli.frame.verbs import VERBS, find
from caserver.commands import RENAMED, ROWS
from tests.testkit.spellings import with_short_names

NAMES = [row.name for row in ROWS]
WITHOUT_JSON = {
    "has only a log, also with -once; its setting log_json makes that JSON": {"server", "workload", "signer"},
    "runs until it is stopped, and prints links for a person to open": {"ui"},
    "prints a page for people, or a script for a shell": {"help", "completion"},
    "prints only the secret, which is the whole content of a file": {"keygen"},
    "prints nothing, as in Consul": {"login", "logout"},
}


def test_the_table_and_the_modules_have_the_same_commands() -> None:
    top = Path(caserver.cli.__file__).parent
    files = (each for each in top.rglob("*.py") if re.search(r"^COMMANDS\b", each.read_text(), re.MULTILINE))
    modules = (".".join(each.relative_to(top).with_suffix("").parts) for each in files)
    declared = [(each.words, module) for module in modules for each in import_module(f"caserver.cli.{module}").COMMANDS]
    frozen = {(row.name, f"released.{row.frozen}") for row in ROWS if row.released and row.frozen}

    assert sorted(pair for pair in declared if pair not in frozen) == sorted((row.name, row.module) for row in ROWS)
    assert {module for _, module in frozen} <= {module for _, module in declared}


def test_every_example_parses() -> None:
    for spelling, command in VERBS.items():
        for line in command.example.splitlines()[: 1 if spelling in RENAMED else None]:
            typed = re.search(r"caserver (.*?)(?: [<>|] .*)?$", line)
            assert typed, line
            found, arguments = find(shlex.split(typed[1]))
            assert found == spelling
            assert not command.parse(arguments).help_wanted


def test_every_command_that_reports_something_has_json() -> None:
    def has_json(name: str) -> bool:
        return any(each.name == "format" and "json" in each.choices for _, group in VERBS[name].flags for each in group)

    assert {name for name in NAMES if not has_json(name)} == set().union(*WITHOUT_JSON.values())


def test_every_summary_is_one_short_line() -> None:
    assert [name for name in NAMES if len(VERBS[name].summary) > 72] == []


def test_no_help_text_has_a_released_spelling_or_a_variable_of_consul() -> None:
    texts = {name: " ".join(VERBS[name].help().split()) for name in NAMES}
    stale = re.compile(r"CONSUL_[A-Z]|[gs]et-config|list-peers|(add|remove)-peer")

    assert [name for name, text in texts.items() if with_short_names(text) != text or stale.search(text)] == []


def test_a_released_spelling_takes_no_argument_in_place_of_a_flag(capsys: pytest.CaptureFixture[str]) -> None:
    for released, name in RENAMED.items():
        if (subject := VERBS[name].subject) and subject.flags:
            assert VERBS[name].parse(["3b303f1c"]).text(subject.flags[0]) == "3b303f1c"
            assert subject.placeholder not in VERBS[released].synopsis
            try:
                assert not VERBS[released].parse(["web"]).text(subject.flags[0])
            except UsageError as exc:
                capsys.readouterr()
                assert str(exc).startswith('unexpected argument "web"')  # noqa: PT017 - `read` only warns
            else:
                assert "ignored the unexpected argument" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("backup list", '"list" is not a subcommand'),
        ("backup restore x", "`caserver restore FILE`"),
        ("cert list", "`caserver services`"),
        ("jwt status", "caserver jwt-issuer"),
        ("invite list -service=web", "`caserver hosts`"),
        ("hosts delete", "HOST is missing"),
        ("hosts delete -id=", "HOST is missing"),
        ("hosts delete ''", "HOST is empty"),
        ("hosts delete a b", "give only one HOST"),
        ("hosts delete a -id=b", "give either HOST or -id"),
        ("tokens delete db", "ID is too short"),  # a description, which must not select the token db31...
        ("binding-rules delete db", "ID is too short"),
        ("hosts -nope", "Unknown flag -nope\nUsage:"),
        ("hosts -http-addr", "The flag -http-addr needs a value"),
        ("hosts -stale=perhaps", "use true or false"),
    ],
)
def test_a_slip_is_refused(line: str, error: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(shlex.split(line), {"CASERVER_HTTP_ADDR": f"unix://{tmp_path}/none"}) == 1

    out, err = capsys.readouterr()
    assert (out, error in err, "parse" in err) == ("", True, False)


@pytest.mark.parametrize("name", ["backup", "cert", "jwt"])
def test_a_name_that_looks_like_a_verb_stays_reachable(name: str) -> None:
    released = next(row.released for row in ROWS if row.name == name)

    assert VERBS[name].parse(["--", "list"]).arguments == VERBS[released].parse(["list"]).arguments == ["list"]


def test_only_a_short_name_that_lists_takes_a_verb_for_that() -> None:
    assert find(["hosts", "ls"]) == ("hosts", [])
    assert find(["acl", "host", "list", "ls"]) == ("acl host list", ["ls"])
    assert find(["hosts", "delete", "ls"]) == ("hosts delete", ["ls"])
