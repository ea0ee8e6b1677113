"""A remedy reads as one sentence, and its commands can be typed."""

import shlex

import pytest

from caserver.errors import ProviderUnavailable
from caserver.remedies import outside, run, runbook, wait


@pytest.mark.parametrize(
    ("remedy", "sentence", "command"),
    [
        (run("rotate"), "run: caserver rotate", "caserver rotate"),
        (run("rotate", to="go on"), "to go on, run: caserver rotate", "caserver rotate"),
        (runbook("lost-majority", to="recover"), "to recover, follow: caserver help lost-majority", ""),
        (wait(0.2, until="a leader is elected"), "wait up to 1 s until a leader is elected", ""),
        (outside("set the clock").then(run("rotate")), "set the clock; then run: caserver rotate", "caserver rotate"),
        (run("rotate undo").then(outside("repeat it")), "run `caserver rotate undo`; then repeat it", ""),
        (
            outside("repeat it").otherwise(run("rotate -force"), "only if Vault is lost"),
            "repeat it; only if Vault is lost, run: caserver rotate -force",
            "",
        ),
    ],
)
def test_a_remedy_is_one_sentence(remedy, sentence, command):
    assert (f"{remedy}", remedy.command) == (sentence, command)


def test_an_argument_stays_one_word_in_a_shell():
    name = "token 1 at $(id); 'a'"

    assert shlex.split(run("holders dismiss", name).command) == ["caserver", "holders", "dismiss", name]


def test_a_later_remedy_of_an_error_replaces_the_former_one():
    error = ProviderUnavailable("Vault is sealed").with_remedy(outside("start it")).with_remedy(outside("unseal it"))

    assert (error.bare_detail, error.detail, str(error)) == ("Vault is sealed", *["Vault is sealed; unseal it"] * 2)


def test_only_commands_that_call_the_servers_are_listed():
    remedy = outside("set the clock").then(run("rotate")).otherwise(runbook("restore"))

    assert remedy.commands == ("caserver rotate",)
