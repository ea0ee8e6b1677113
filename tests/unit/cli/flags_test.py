from __future__ import annotations

from pathlib import Path

import pytest

from caserver.cli.calls.api import API
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.frame.flags import CommandFailed, Flag, Takes, UsageError, parse
from caserver.cli.released.printer import FrozenPrinter
from caserver.cli.wording.printer import printing_with
from caserver.client import ClientError
from tests.testkit.doubles.scripted import scripted_server

FLAGS = (
    Flag("config-file", "", takes=Takes.VALUES),
    Flag("config-dir", "", takes=Takes.VALUES, list_of="config-file"),
    Flag("token", ""),
    Flag("http-addr", ""),
    Flag("token-file", ""),
    Flag("ca-file", ""),
    Flag("datacenter", ""),
    Flag("stale", "", takes=Takes.NOTHING),
)
FORMAT = Flag("format", "", choices=("table", "json"))


@pytest.mark.parametrize("words", [["-token=x"], ["--token=x"], ["-token", "x"], ["--token", "x"]])
def test_all_spellings_of_a_flag_are_accepted(words: list[str]) -> None:
    assert parse(words, FLAGS).given == {"token": "x"}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["-stale"], True),
        (["--stale"], True),
        (["-stale=true"], True),
        (["-stale=1"], True),
        (["-stale=false"], False),
        (["-stale", "-stale=0"], False),
        ([], False),
    ],
)
def test_a_switch_needs_no_value(words: list[str], expected: bool) -> None:
    assert parse(words, FLAGS).switch("stale") is expected


def test_a_switch_does_not_take_the_next_word() -> None:
    parsed = parse(["-stale", "web"], FLAGS)

    assert (parsed.switch("stale"), parsed.arguments) == (True, ["web"])


def test_values_may_contain_dashes_and_equals_signs() -> None:
    assert parse(["-token", "-1", "-http-addr=a=b"], FLAGS).given == {"token": "-1", "http-addr": "a=b"}


def test_the_last_value_wins_but_lists_keep_all() -> None:
    parsed = parse(["-token=a", "-token=b", "-config-file=a", "-config-file", "b"], FLAGS)

    assert (parsed.text("token"), parsed.texts("config-file")) == ("b", ["a", "b"])


def test_flags_of_one_list_keep_their_order() -> None:
    parsed = parse(["-config-file=a", "-config-dir=b", "-config-file=c"], FLAGS)

    assert parsed.given == {"config-file": ["a", "b", "c"]}


def test_arguments_may_be_between_flags_and_after_two_dashes() -> None:
    parsed = parse(["one", "-token=x", "two", "-", "--", "-stale"], FLAGS)

    assert parsed.arguments == ["one", "two", "-", "-stale"]


@pytest.mark.parametrize("word", ["-h", "--help", "-help"])
def test_help_is_accepted_anywhere(word: str) -> None:
    assert parse(["-token=x", word], FLAGS).help_wanted


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["-nope"], "flag provided but not defined: -nope"),
        (["-tokn=x"], "flag provided but not defined: -tokn (did you mean -token?)"),
        (["-token"], "flag needs an argument: -token"),
        (["-stale=maybe"], 'invalid boolean value "maybe" for -stale: parse error'),
    ],
)
def test_errors_have_the_texts_of_go(words: list[str], message: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse(words, FLAGS)

    with printing_with(FrozenPrinter({})):
        assert str(caught.value) == message


def test_a_flag_with_choices_has_a_default_and_refuses_other_values() -> None:
    assert parse([], [FORMAT]).text("format") == "table"
    assert parse(["-format=json"], [FORMAT]).text("format") == "json"
    with pytest.raises(UsageError, match='invalid value "xml" for -format: use table or json'):
        parse(["-format=xml"], [FORMAT])


def test_flags_become_query_options_and_only_reads_may_be_stale() -> None:
    with scripted_server() as server:
        api = API(parse(["-datacenter=dc2", "-stale", f"-http-addr={server.address}"], FLAGS), {})
        api.ask("Error", Endpoint("GET", "/v1/a"), query={"b": "1"})
        api.call("Error", "PUT", "/v1/a")

    assert [each.target for each in server.asked] == ["/v1/a?b=1&dc=dc2&stale=", "/v1/a?dc=dc2"]


def test_a_refused_call_fails_with_the_text_of_the_command() -> None:
    with scripted_server() as server:
        server.answers("no", 500)
        api = API(parse([f"-http-addr={server.address}"], FLAGS), {})

        with (
            printing_with(FrozenPrinter({})),
            pytest.raises(CommandFailed, match=r"Error reading a: Unexpected response code: 500 \(no\)"),
        ):
            api.ask("Error reading a", Endpoint("GET", "/v1/a"))


def test_an_unreadable_token_file_is_a_usage_error(tmp_path: Path) -> None:
    with printing_with(FrozenPrinter({})), pytest.raises(UsageError, match="Error loading token file"):
        API(parse([f"-token-file={tmp_path / 'none'}"], FLAGS), {})


@pytest.mark.parametrize(("name", "is_lost"), [("none", True), ("", False)])
def test_a_missing_token_file_names_the_runbook(tmp_path, name, is_lost):
    with pytest.raises(UsageError) as refusal:
        API(parse([f"-token-file={tmp_path / name}"], FLAGS), {})

    assert str(refusal.value).endswith("caserver help lost-token") == is_lost


def test_a_flag_overrides_our_variable_which_overrides_consuls() -> None:
    with pytest.raises(ClientError, match='"ftp://consul"'):
        API(parse([], FLAGS), {"CONSUL_HTTP_ADDR": "ftp://consul"})
    with pytest.raises(ClientError, match='"ftp://ours"'):
        API(parse([], FLAGS), {"CONSUL_HTTP_ADDR": "ftp://consul", "CASERVER_HTTP_ADDR": "ftp://ours"})
    with pytest.raises(ClientError, match='"ftp://flag"'):
        API(parse(["-http-addr=ftp://flag"], FLAGS), {"CASERVER_HTTP_ADDR": "ftp://ours"})
