"""The commands of the guides, typed on four hosts with systemd. They get a wheel, or the .deb in ``TEST_PACKAGE``."""

from __future__ import annotations

import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.testkit.manual import blocks, section
from tests.testkit.processes import hosts, netns
from tests.testkit.processes.cluster import ROOT, wait_for
from tests.testkit.processes.hosts import Host

pytestmark = pytest.mark.timeout(600)

SERVERS = ("ca1", "ca2", "ca3")
# A command may go on in a here-document, or after a backslash.
TYPED = re.compile(r"^(\w+)# (.*<<'END'\n(?s:.*?)\nEND|(?:.*\\\n)*.*)$", re.MULTILINE)
STEPS = TYPED.findall(
    section("guides/production.md#start-the-cluster")
    + section("guides/production.md#check")
    + section("guides/services.md#join-the-host")
    + section("guides/services.md#check"),
)
CURL = STEPS[-1][1]
DOCTOR = "caserver connect ca doctor"
BUILD = "import sys; from setuptools import build_meta; build_meta.build_wheel(sys.argv[1])"
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
PACKAGE = os.environ.get("TEST_PACKAGE")  # from scripts/package-trial

Site = dict[str, Host]


def install_deb(site: Site) -> None:
    _, (command, *_) = blocks("guides/install.md#with-a-package")
    for host in site.values():
        shutil.copy(PACKAGE, host.path("/root"))
        host.run(command)


def install_wheel(site: Site, source: Path) -> None:
    """Install a wheel into the shared /opt. The hosts reach no index, so the locked dependencies are copies of ours."""
    ((create, *_, link),), first = blocks("guides/install.md#with-pip"), site["ca1"]
    shutil.copytree(ROOT / "caserver", source / "caserver", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, source)
    subprocess.run([sys.executable, "-c", BUILD, "dist"], cwd=source, check=True, capture_output=True)
    shutil.copy(*source.glob("dist/*.whl"), first.path("/tmp"))  # noqa: S108 - of the host
    first.run(create)
    packages = first.path(f"/opt/caserver/lib/{PYTHON}/site-packages")
    for name in re.findall(r"^([\w.-]+)==", (ROOT / "requirements.lock").read_text(), re.MULTILINE):
        for file in importlib.metadata.files(name):
            if ".." not in file.parts and file.locate().exists():
                (packages / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file.locate(), packages / file)
    first.run("chmod -R a+rX /opt/caserver; /opt/caserver/bin/pip install --no-index /tmp/*.whl")
    for host in site.values():
        host.run(link)


def copy(site: Site, sender: Host, command: str) -> None:
    """Do what scp does; the hosts have no SSH."""
    *_, name, address = command.split()
    (receiver,) = (host for host in site.values() if f"{host.address}:" == address)
    subprocess.run(["cp", "-a", sender.path(f"/root/{name}"), receiver.path("/root")], check=True)


def wait_until_healthy(host: Host) -> None:
    """Repeat the doctor until it has neither a problem nor a warning."""

    def is_healthy() -> bool | None:
        done = host.attempt(DOCTOR)
        print(done.stdout)  # noqa: T201 - shown if the test fails
        return (done.returncode == 0 and all(line.startswith("OK") for line in done.stdout.splitlines())) or None

    wait_for("a doctor without a warning", is_healthy, within=90)


def served(web: Host) -> str:
    """Return the leaf that nginx presents."""
    resolve = "files=$(readlink -f /run/caserver/web/current)"  # otherwise key and leaf may be of two versions
    client = "openssl s_client -connect localhost:8443 -cert $files/cert.pem -key $files/key.pem"
    return web.run(f"{CURL} -s -o /dev/null; {resolve}; {client} 2> /dev/null | openssl x509 -noout -serial")


def require_python_of_the_system() -> None:
    if Path("/usr/bin/python3").resolve().name != PYTHON:
        pytest.skip(f"/usr/bin/python3 is not {PYTHON}, so it cannot use the packages of this environment")
    if subprocess.run(["/usr/bin/python3", "-c", "import ensurepip"], capture_output=True, check=False).returncode:
        pytest.skip("needs Debian's package python3-venv")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    if not PACKAGE:
        require_python_of_the_system()
    directory = tmp_path_factory.mktemp("production")
    with hosts.booted(directory / "hosts", (*SERVERS, "web")) as site:
        install_deb(site) if PACKAGE else install_wheel(site, directory / "source")
        site["web"].run("systemctl enable --now nginx")
        for name, printed in STEPS:
            command = printed.replace("10.0.0.", f"{netns.PREFIX}.")
            if command.startswith("scp "):
                copy(site, site[name], command)
            elif command == DOCTOR:
                assert "FAIL" not in site[name].run(command)  # install has waited for the first election
                wait_until_healthy(site[name])
            else:
                site[name].run(command)
        yield site


def test_the_guides_need_at_most_ten_commands_beside_copies_and_edit_no_file_of_caserver() -> None:
    commands = [command for _, command in STEPS if not command.startswith("scp ")]

    assert len(commands) <= 10
    # Only the copies of the folders are free, so that of the join file counts. nginx serves before curl asks it.
    assert len([command for _, command in STEPS[:-1] if not command.startswith("scp -rp cluster/")]) <= 10
    assert all(re.match(r"caserver |\. |curl |cat > /etc/nginx/", command) for command in commands)


def test_nginx_serves_only_clients_of_the_mesh(site: Site) -> None:
    assert "200 OK" in site["web"].run(CURL)
    assert "No required SSL certificate" in site["web"].run(CURL.partition("--cert")[0] + "--no-fail")


def test_the_doctor_has_no_warning(site: Site) -> None:
    report = site["ca1"].run(DOCTOR)

    assert "3 connected" in report
    assert {line.split()[0] for line in report.splitlines()} == {"OK"}


def test_a_second_install_changes_nothing(site: Site) -> None:
    look = (
        "find /etc/caserver /etc/systemd/system /etc/passwd /var/lib/caserver-workload/{host.key,joined.json} "
        "-printf '%p %i %C@\\n' 2>&1 || true; systemctl show -p MainPID caserver caserver-workload nginx"
    )
    for name, command in STEPS:
        if command.startswith("caserver install"):
            before = site[name].run(look)
            assert re.search("MainPID=[1-9]", before)
            site[name].run(command)
            assert site[name].run(look) == before


def test_the_folder_of_another_server_is_refused(site: Site) -> None:
    assert "has the address of ca1, not of ca2" in site["ca1"].attempt("caserver install cluster/ca2").stdout


def test_a_second_service_needs_an_update_of_the_host(site: Site) -> None:
    first, web = site["ca1"], site["web"]
    first.run("caserver acl join-token create -service=db -out=db.join")
    copy(site, first, f"scp db.join {web.address}:")
    assert web.attempt("caserver install -join-file=db.join -service=db -out=/srv/db").returncode == 1
    assert not web.path("/srv/db/cert.pem").is_symlink()

    first.run(re.search(r"`(caserver acl host update .*?)`", section("guides/services.md#other-services"))[1])
    web.run("caserver install -service=db -out=/srv/db")
    assert web.path("/srv/db/cert.pem").is_symlink()


def test_the_agent_restarts_without_the_join_file_and_nginx_follows_a_rotation(site: Site) -> None:
    web, before = site["web"], served(site["web"])
    site["ca1"].run("caserver connect ca rotate")
    web.run("mv web.join used; systemctl restart caserver-workload")  # a start does not wait for its turn

    wait_for("a new leaf in nginx", lambda: served(web) != before or None, within=90)
    web.run("mv used web.join")


def test_all_units_return_after_a_power_loss(site: Site) -> None:
    for name in SERVERS:
        site[name].run("systemctl stop caserver")
    site["web"].boot()
    assert "200 OK" in site["web"].run(CURL), "nginx must not need the servers to start"

    for name in SERVERS:
        site[name].boot()
    site["ca1"].run(". cluster/admin.env")
    wait_until_healthy(site["ca1"])


def lose(host: Host, folder: str) -> None:
    """Remove all that the installation of a server has created, and leave a copy of its folder as FOLDER."""
    host.run(
        "systemctl disable --now caserver; userdel caserver; "
        "rm -rf /etc/caserver /etc/systemd/system/caserver.service /var/lib/caserver* /var/log/caserver; "
        f"systemctl daemon-reload; rm -rf FOLDER; cp -a {folder} FOLDER"
    )


def test_recovery_replaces_a_lost_server(site: Site) -> None:
    start, finish = blocks("runbooks/lost-server.md#steps")
    lose(site["ca3"], "ca3")
    site["ca3"].run("\n".join(start))

    wait_until_healthy(site["ca1"])
    site["ca3"].run("\n".join(finish))


def test_recovery_restores_the_same_ca_on_new_servers(site: Site) -> None:
    init, start, finish, end_tokens = blocks("guides/restore.md#restore-into-a-new-cluster")
    first, roots = site["ca1"], "caserver connect ca roots -format=pem"
    before = first.run(f"caserver snapshot save backup.snap > /dev/null; {roots}")
    for name, folder in zip(SERVERS, ("cluster/ca1", "ca2", "ca3"), strict=True):
        lose(site[name], folder)
    addresses = " ".join(f"{name}={site[name].address}" for name in SERVERS)
    first.run(re.sub(r"ca1=.*", addresses, "\n".join(init)))
    for name in SERVERS:
        site[name].run("rm -rf FOLDER")
        subprocess.run(["cp", "-a", first.path(f"/root/cluster/{name}"), site[name].path("/root/FOLDER")], check=True)
        site[name].run("\n".join(start))

    first.run(". cluster/admin.env")
    wait_for("a warning", lambda: "not logged in since the restore" in first.attempt(DOCTOR).stdout or None, within=90)
    site["web"].run("systemctl restart caserver-workload")  # instead of half an hour until its next login
    assert "management tokens from before the restore still work" in first.attempt(DOCTOR).stdout
    first.run("\n".join([*finish, *end_tokens]))
    wait_until_healthy(first)
    assert first.run(roots) == before


def test_a_new_machine_replaces_a_server_which_systemd_then_leaves_stopped(site):
    first, removed, new = site["ca1"], site["ca2"], site["web"]
    steps = section("guides/servers.md#add-a-server") + section("guides/servers.md#remove-a-server")
    for name, printed in TYPED.findall(steps):
        command = printed.replace("10.0.0.5", new.address)
        copy(site, first, command) if command.startswith("scp ") else site.get(name, new).run(command)

    wait_until_healthy(first)
    wait_for("the end of ca2", lambda: "inactive" in removed.attempt("systemctl is-active caserver").stdout or None)
    assert removed.attempt("systemctl start caserver").returncode
    assert "SubState=failed" in removed.run("systemctl show -p SubState caserver")  # not auto-restart
    wait_for("the host to know ca4", lambda: new.address in new.run("cat /var/lib/caserver-workload/*.json") or None)
