"""Every command that the source advises can be typed: it parses, has no placeholder, and names a page that exists."""

import re
from pathlib import Path

import pytest

from tests.testkit.judges.advice import faults_in, orders_without_flags

ROOT = Path(__file__).parents[3]
REMEDIES = "from caserver.remedies import run, runbook\n"
# Their commands read local files, and take no address of a server.
WITHOUT_API_FLAGS = ("cli/setup/", "cli/programs/", "cli/secret/secret_seal.py", "server/config/")


@pytest.mark.parametrize("top", ["caserver", "configs", "deploy"])
def test_all_advice_can_be_typed(top):
    files = [file for file in (ROOT / top).rglob("*") if file.is_file()]
    texts = [file for file in files if file.suffix not in (".md", ".png", ".pyc")]

    assert texts
    assert [
        fault for file in texts if re.search("caserver |remedies", file.read_text()) for fault in faults_in(file)
    ] == []


def test_each_command_to_type_gets_the_flags_of_the_user():
    files = [file for wing in ("cli", "server", "health", "pki") for file in (ROOT / "caserver" / wing).rglob("*.py")]
    called = [file for file in files if not str(file.relative_to(ROOT / "caserver")).startswith(WITHOUT_API_FLAGS)]

    assert [order for file in called if "caserver " in file.read_text() for order in orders_without_flags(file)] == []


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ('x = "it fails; run: caserver doctor"', True),
        ('x = f"first run `caserver roots withdraw {root}`"', True),
        ('x = "see: caserver partners"', True),
        ("""x = f"run: {with_own_flags('caserver doctor')}\"""", False),
        (f'{REMEDIES}x = run("doctor")', False),
        ('_log.warning("run: caserver doctor")', False),
        ('x = "run: caserver keygen"', False),
    ],
)
def test_a_planted_command_without_the_flags_is_found(source, is_found, tmp_path):
    (file := tmp_path / "planted.py").write_text(source)

    assert bool(orders_without_flags(file)) == is_found


@pytest.mark.parametrize(
    ("source", "fault"),
    [
        ('x = "run: caserver rotat"', "no such command"),
        ('x = "see `caserver hosts remove`"', "unexpected argument"),
        ('x = "run: caserver acl"', "no such command"),
        ('x = f"run: caserver revoke -hots={name}"', "Unknown flag -hots"),
        ('x = "first, `caserver revoke -hots` ends it"', "Unknown flag -hots"),
        ('x = "run: caserver revoke -host"', "needs a value"),
        ('x = "run: caserver revoke -settle=soon"', "invalid value"),
        ('x = "then run `caserver readmit`."', "NAME is missing"),
        ('x = "remove it with: caserver partners remove"', "is missing"),
        ('x = f"run: caserver recover import {file}.json"', ""),
        ('x = "run: caserver recover import a.json"', "-config-file=FILE is missing"),
        ('x = "run: caserver holders dismiss NAME"', "NAME is a placeholder"),
        ('x = "see `caserver doctor -tls=HOST:PORT`"', "HOST is a placeholder"),
        ('x = "name one: caserver cleanups forget <id>"', "<id> is a placeholder"),
        ('_GET = "caserver cert"\nx = f"run: {_GET} SERVICE"', "SERVICE is a placeholder"),
        ('x = "run: caserver rotate " + "-dry"', "Unknown flag -dry"),
        ('x = "see `caserver help lost-quorum`"', "no such page"),
        ("x = f\"{a if b else 'run: caserver rotat'}\"", "no such command"),
        (f'{REMEDIES}x = runbook("lost-quorum")', "no such page"),
        (f'{REMEDIES}x = run("hosts delete", name, "-rejion")', "Unknown flag -rejion"),
        (f'{REMEDIES}x = run("services allow")', "is missing"),
        ('x = remedies.run("rotate" if a else "rotat")', "no such command"),
        (f'{REMEDIES}x = run("hosts delete", name, "-rejoin"), runbook("lost-majority")', ""),
        ('x = Flag("a", "As in `caserver hosts read HOST`.")', ""),
        ('x = Flag("a", "As in `caserver hosts read HOST -al`.")', "Unknown flag -al"),
        ('x = "caserver has no roles; give a name to `caserver revoke -host`"', ""),
    ],
)
def test_planted_advice_is_judged(source, fault, tmp_path):
    (file := tmp_path / "planted.py").write_text(source)

    found = faults_in(file)

    assert (bool(found), all(fault in each for each in found)) == (bool(fault), True), found


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("page.js", "command(`caserver roots withdraw -id=${ID}`)"),
        ("page.js", "h('p', null, `See \\`caserver holder\\`.`)"),
        ("page.js", "const AGAIN = 'caserver revoke -contine';"),
        ("alerts.yml", 'summary: "{{ $labels.code }}: see `caserver help lost-quorum`."'),
    ],
)
def test_planted_advice_is_found_outside_python(name, source, tmp_path):
    (file := tmp_path / name).write_text(source)

    assert len(faults_in(file)) == 1
