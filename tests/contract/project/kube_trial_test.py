"""The parts of ``scripts/kube`` that need no node, and the length of the guide that it types."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.trials.kube import guide
from scripts.trials.kube.machine import HERE, ROOT, Unsuitable, debian_mirror, own_cgroups
from tests.testkit.manual import page


def test_eight_commands_lead_from_an_image_to_two_pods():
    text = page(guide.GUIDE).partition("\n## Check\n")[0]
    typed = [each for block in guide.blocks(text) for each in block]

    assert typed == [each for link in guide.TO_TWO_PODS for each in guide.commands(link)]
    assert sum(map(guide.count, typed)) <= guide.COMMANDS_MAX == 8
    assert "deploy/kubernetes/image" in typed[0]
    assert typed[-1].endswith("deploy/kubernetes/example")


@pytest.mark.parametrize(
    ("command", "number"),
    [
        ("a -b \\\n    -c < file |\n    d", 1),
        ("sed 's|a;b|c && d|' file", 1),
        ("tunnel &", 1),
        ("a &&\n    b", 2),
        ("a; b || c", 3),
        ("for x in 1 2; do\n    a\n  done", 4),
    ],
)
def test_a_pipe_is_one_command_and_a_chain_is_several(command, number):
    assert guide.count(command) == number


def test_a_command_goes_on_in_indented_lines_and_output_is_left_out():
    text = "```console\n$ a &&\n    b\noutput\n$ c\n```\n```text\n$ no\n```\n1. Step\n\n   ```console\n   $ d\n   $ e\n   ```\n"

    assert guide.blocks(text) == [["a &&\n    b", "c"], ["d", "e"]]


def test_every_section_that_the_trial_names_has_commands():
    sources = "".join(each.read_text() for each in HERE.glob("*.py"))
    for name, path in (("GUIDE", guide.GUIDE), ("CHANGES", guide.CHANGES), ("_GUIDE", "guides/containers.md")):
        sources = sources.replace(f"{{{name}}}", path)
    links = set(re.findall(r'"([\w./-]+\.md#[\w-]+)"', sources)) - {f"{guide.GUIDE}#what-you-need"}

    assert len(links) > 15
    assert [each for each in links if not guide.commands(each)] == []


def test_the_mirror_is_that_of_the_machine():
    others = "Debian-Security http://security.example/\nA Vendor https://vendor.example/\n"

    assert debian_mirror(f"{others}Debian http://mirror.example/debian/\n") == "http://mirror.example/debian/"
    with pytest.raises(Unsuitable, match="no mirror of Debian"):
        debian_mirror(others)


def test_the_cgroups_of_a_node_lie_below_those_of_the_caller():
    top = Path("/sys/fs/cgroup")
    version_1 = own_cgroups("3:name=systemd:/\n2:cpu,cpuacct:/a:b\n1:memory:/job\n0::/other\n", unified=False)

    assert version_1 == [top / "systemd", top / "cpu,cpuacct/a:b", top / "memory/job"]
    assert own_cgroups("0::/user.slice/run.scope\n", unified=True) == [top / "user.slice/run.scope"]


def test_it_says_what_the_machine_lacks_and_writes_nothing(tmp_path):
    environ = {"PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    command = [sys.executable, "-m", "scripts.trials.kube"]

    done = subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True, check=False)

    assert done.returncode == 2
    assert re.match(r"The trial cannot run here: it needs (root|the programs .*debootstrap)", done.stderr)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("script", sorted(HERE.glob("*.sh")), ids=lambda each: each.name)
def test_a_script_of_the_node_can_be_parsed(script):
    assert subprocess.run(["bash", "-n", script], check=False).returncode == 0
