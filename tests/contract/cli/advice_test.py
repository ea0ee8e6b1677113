"""Every command that the source advises can be typed: it parses, has no placeholder, and names a page that exists."""

import re
from pathlib import Path

import pytest

from tests.testkit.judges.advice import faults_in

ROOT = Path(__file__).parents[3]
REMEDIES = "from caserver.remedies import run, runbook\n"


@pytest.mark.parametrize("top", ["caserver", "configs", "deploy"])
def test_all_advice_can_be_typed(top):
    files = [file for file in (ROOT / top).rglob("*") if file.is_file()]
    texts = [file for file in files if file.suffix not in (".md", ".png", ".pyc")]

    assert texts
    assert [
        fault for file in texts if re.search("caserver |remedies", file.read_text()) for fault in faults_in(file)
    ] == []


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
