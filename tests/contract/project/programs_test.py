"""``scripts/test`` gets the programs that tests need. These tests run it on a machine with a fake apt."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
BASICS = ("bash", "cat", "chmod", "dirname", "find", "mkdir", "nproc", "sed", "touch", "xargs")
NEW_PROGRAM = 'mkdir -p "${new%/*}" && touch "$new" && chmod +x "$new"'
FAKES = {
    "bin/id": 'echo "$USER_ID"',
    "bin/python": """
echo "$*" >"$HOME/pytest"
echo "pytest ran. $TEST_ADVICE" """,
    "bin/apt-cache": '[ "$2" = "$UNKNOWN" ] && echo "  Candidate: (none)" || echo "  Candidate: 1.0"',
    "bin/apt-get": f"""
echo "apt-get $1" >>"$HOME/calls"
[ -z "$OFFLINE" ] || exit 100
echo "$*" >"$HOME/words"
for word; do
    case $word in
        DPkg::Path=*) (PATH=${{word#*=}} && command -v invoke-rc.d) >"$HOME/helper" ;;
        nginx | chromium) new=$HOME/bin/$word && {NEW_PROGRAM} ;;
    esac
done""",
    "bin/micromamba": f"""
echo micromamba >>"$HOME/calls"
case $8 in kubernetes-helm*) name=helm ;; kubernetes-*) name=kube-apiserver ;; opentofu*) name=tofu ;; *) name=${{8%=*}} ;; esac
[ -z "$OFFLINE" ] && new=$5/bin/$name && {NEW_PROGRAM}""",
    "scripts/consul": f'[ -z "$OFFLINE" ] && new=$HOME/.cache/caserver/consul/usr/bin/consul && {NEW_PROGRAM}',
    "scripts/opencryptoki": f'[ -z "$OFFLINE" ] && new=$HOME/.cache/caserver/opencryptoki/usr/sbin/pkcsslotd && {NEW_PROGRAM}',
    "scripts/new-openssl": f'[ -z "$OFFLINE" ] && new=$HOME/.venv/new-openssl/bin/nginx && {NEW_PROGRAM}',
    "scripts/environment.sh": 'set -euo pipefail; cd "$HOME"; source scripts/packages.sh',
}


class Machine:
    """A copy of the scripts, whose tests need only nginx and Chromium."""

    def __init__(self, home: Path) -> None:
        self.home = home
        (home / "bin").mkdir()
        (home / "scripts").mkdir()
        for folder in ("features/jwt", "features/acl", "unit/server/acl"):
            (home / "tests" / folder).mkdir(parents=True)
        (home / "scripts/no-services").symlink_to(ROOT / "scripts/no-services")
        for name in ("test", "apt-install", "packages.sh", "programs.sh"):
            shutil.copy(ROOT / "scripts" / name, home / "scripts")
        programs = home / "scripts/programs.sh"
        settings = 'test_packages=(chromium:chromium "nginx:$HOME/b*/nginx")\n'
        programs.write_text(programs.read_text() + settings)
        for name in BASICS:
            (home / "bin" / name).symlink_to(shutil.which(name))
        for name, text in FAKES.items():
            (home / name).write_text(f"#!/bin/sh\n{text}\n")
            (home / name).chmod(0o755)

    def test(self, *arguments: str, **variables: str) -> tuple[str, list[str]]:
        """Run ``scripts/test``; return its advice, and the calls of installers."""
        calls = self.home / "calls"
        calls.write_text("")
        environ = {"HOME": str(self.home), "PATH": f"{self.home}/bin", "USER_ID": "0", **variables}
        command = [self.home / "scripts/test", *arguments]
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
        assert done.stdout.startswith("pytest ran."), done.stderr
        advice = done.stdout.removeprefix("pytest ran.").strip().replace(f"{self.home}/", "")
        return advice, calls.read_text().splitlines()


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("arguments", [("all",), ("slow",), ("stories",), ("e2e",), ("unit", "tests/fault/")])
def test_root_gets_all_programs_once(machine: Machine, arguments: tuple[str, ...]) -> None:
    assert machine.test(*arguments) == ("", ["apt-get update", "apt-get install", *["micromamba"] * 4])
    assert (machine.home / "helper").read_text() == f"{machine.home}/scripts/no-services/invoke-rc.d\n"
    assert machine.test(*arguments) == ("", [])


@pytest.mark.parametrize(
    "arguments", ["", "jwt", "unit", "sim", "tests/e2e/page_test.py", "all --no-install", "all --collect-only"]
)
def test_a_small_run_installs_nothing(machine: Machine, arguments: str) -> None:
    advice, calls = machine.test(*arguments.split())

    assert not calls
    assert "    scripts/apt-install chromium nginx\n" in advice


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("arguments", "selection"),
    [
        ("", "--part=quick EVERYTHING"),
        ("slow", "--slowest-files=25 --part=slow EVERYTHING"),
        ("all", "--slowest-files=25 EVERYTHING"),
        ("stories --seed=7", "--slowest-files=25 --hypothesis-seed=7 --part=stories EVERYTHING"),
        ("acl", "--programs --part=quick tests/features/acl tests/unit/server/acl"),
        ("all jwt", "--slowest-files=25 --programs tests/features/jwt"),
        ("unit", "--part=quick --whole=tests/unit/ tests/unit"),
        ("jwt -k slow", "--programs -k slow --part=quick tests/features/jwt"),
    ],
)
def test_the_arguments_select_the_tests(machine: Machine, arguments: str, selection: str) -> None:
    everything = "tests/fault tests/cluster tests/e2e tests/sim tests/features tests/releases tests/contract tests/unit"

    machine.test(*arguments.split())

    given = (machine.home / "pytest").read_text().strip().removeprefix("-m pytest ").rpartition("-reorder ")[2]
    assert given == selection.replace("EVERYTHING", everything)


def test_an_unknown_name_is_refused(machine: Machine) -> None:
    with pytest.raises(AssertionError, match=r'no tests are named "jtw". Choose a feature \(acl jwt\)'):
        machine.test("jtw")


@pytest.mark.slow
def test_only_the_stories_draw_new_seeds(machine: Machine) -> None:
    def seeds(part: str) -> list[str]:
        machine.test(part, "--no-install")
        return re.findall(r"-seed=(\d+)", (machine.home / "pytest").read_text())

    assert seeds("slow") == []
    assert seeds("stories") != seeds("stories")


@pytest.mark.slow
@pytest.mark.parametrize(("cores", "workers"), [(1, []), (2, []), (8, ["4"])])
def test_each_story_has_two_cores(machine: Machine, cores: int, workers: list[str]) -> None:
    (machine.home / "bin/nproc").unlink()
    (machine.home / "bin/nproc").write_text(f"#!/bin/sh\necho {cores}\n")
    (machine.home / "bin/nproc").chmod(0o755)

    machine.test("stories", "--no-install")

    assert re.findall(r"--numprocesses=(\d+)", (machine.home / "pytest").read_text()) == workers


def test_another_user_gets_the_commands(machine: Machine) -> None:
    advice, calls = machine.test("all", USER_ID="1000")

    assert not calls
    commands = (
        "sudo scripts/apt-install chromium nginx",
        "scripts/consul",
        "scripts/opencryptoki",
        "micromamba create ",
    )
    assert "\n".join(f"    {each}" for each in commands) in advice


def test_a_machine_without_apt_gets_the_names(machine: Machine) -> None:
    (machine.home / "bin/apt-get").unlink()

    advice, calls = machine.test("all")

    assert calls == ["micromamba"] * 4
    assert "packages for: chromium nginx" in advice


def test_an_unknown_package_does_not_keep_the_others_away(machine: Machine) -> None:
    advice, _ = machine.test("all", UNKNOWN="chromium")

    assert advice.splitlines()[1:] == ["    scripts/apt-install chromium"]


@pytest.mark.slow
def test_a_failed_attempt_is_repeated_only_in_ci_or_after_a_day(machine: Machine) -> None:
    advice, calls = machine.test("all", OFFLINE="yes")

    assert len(advice.splitlines()) == 9
    assert machine.test("all", OFFLINE="yes") == (advice, [])
    assert machine.test("all", "--fail-on-skip", OFFLINE="yes") == (advice, calls)
    os.utime(machine.home / ".cache/caserver/missing-programs", (0, 0))
    assert machine.test("all") == ("", calls)


@pytest.mark.parametrize(
    ("command", "passed_on"),
    [
        ("invoke-rc.d nginx start", ""),
        ("deb-systemd-invoke restart nginx.service", ""),
        ("pg_createcluster 15 main", ""),
        ("update-rc.d postgresql defaults 19 21", "postgresql defaults-disabled"),
        ("update-rc.d -f nginx remove", "-f nginx remove"),
        ("deb-systemd-helper --user enable a.socket", "--user update-state a.socket"),
        ("deb-systemd-helper --quiet was-enabled a.service", "--quiet was-enabled a.service"),
    ],
)
def test_a_package_can_neither_start_nor_enable_a_service(tmp_path: Path, command: str, passed_on: str) -> None:
    real = tmp_path / command.split(maxsplit=1)[0]
    real.write_text('#!/bin/sh\necho "$@"\n')
    real.chmod(0o755)

    output = subprocess.check_output(["/bin/sh", "-c", command], env={"PATH": f"{ROOT}/scripts/no-services:{tmp_path}"})

    assert output.decode().strip() == passed_on


@pytest.mark.parametrize(("version", "said"), [("3.13", "is Python 3.13.1."), ("", "is no Python that runs.")])
def test_an_unsuitable_python_is_refused(tmp_path: Path, version: str, said: str) -> None:
    python = tmp_path / "python"
    if version:
        python.write_text(f'#!/bin/sh\n[ "$1" = -V ] && echo Python {version}.1 || echo {version}\n')
        python.chmod(0o755)
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts", ignore=shutil.ignore_patterns("*.py", "__pycache__"))
    for name in ("pyproject.toml", ".python-version", "requirements.lock"):
        shutil.copy(ROOT / name, tmp_path)
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "PYTHON": str(python)}

    done = subprocess.run([tmp_path / "scripts/check"], env=environ, capture_output=True, text=True, check=False)

    assert done.returncode == 1
    assert f"PYTHON={python} {said} Choose one of 3.14, 3.15" in done.stderr


def test_no_package_of_the_machine_is_removed_or_upgraded(machine: Machine) -> None:
    machine.test("all")

    assert {"install", "--no-remove", "--no-upgrade"} <= set((machine.home / "words").read_text().split())
