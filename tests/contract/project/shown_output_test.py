"""The manual shows what commands print, and some test compares each such output with the real one."""

import re

import pytest

from tests.testkit.manual import DOCS, is_shown, shown_steps, steps
from tests.testkit.processes.cluster import ROOT

LINKS = ["../../README.md", *(str(file.relative_to(DOCS)) for file in sorted(DOCS.rglob("*.md")))]
COMPARING = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("scripts/trials/kube/*.py")]  # only that trial has a kubelet
COMPARED = {link for file in COMPARING for link in re.findall(r'all_compared\("(.+?)"\)', file.read_text())}


@pytest.mark.parametrize("link", LINKS)
def test_a_test_compares_each_shown_output(link):
    covered = {(step, step.shown) for each in COMPARED if each.partition("#")[0] == link for step in shown_steps(each)}

    assert [step for step in steps(link) if step.shown and (step, step.shown) not in covered] == []


@pytest.mark.parametrize(
    ("shown", "printed", "is_true"),
    [
        ("Root 4f:1c:09:aa  expires in 9y 364d", "Root 00:1d:b9:3a expires in 10y 0d\n", True),
        ("ca1  10.0.0.1:8300  2026-01-02T03:04:05Z", "ca3 127.0.0.1:41234 2031-12-12T23:59:01Z", True),
        ("first\n...\nlast ...", "first\n\nsecond\nthird\nlast line", True),
        ("Root 4f:1c:09:aa", "Root 47:99:26:54", True),
        ("first", "first\nsecond", False),
        ("second\n...", "first\nsecond", False),
        ("3 of 3 services", "2 of 3 services", False),
        ("HTTP/1.1 200", "HTTP/1.1 403", False),
        ("OK  servers", "WARN  servers", False),
    ],
)
def test_only_values_that_differ_in_each_run_are_ignored(shown, printed, is_true):
    assert is_shown(shown, printed) is is_true
