"""The guides, typed in the order of the manual on the same hosts with systemd.

The hosts get a wheel, or the .deb in ``TEST_PACKAGE``.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import time
from collections.abc import Iterator

import pytest

from tests.testkit.builders import cloud_jwts
from tests.testkit.manual import all_compared, blocks, section, steps
from tests.testkit.processes import hosts
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.hosts import Host
from tests.testkit.processes.reader import Reader, is_refusal
from tests.testkit.processes.wheel import DOCTOR, Site, install_wheel

pytestmark = pytest.mark.story

SERVERS = ("ca1", "ca2", "ca3")
MACHINES = (*SERVERS, "web", "shop", "pay", "db", "admin", "eu")  # in the order of their addresses
CLUSTER = ("guides/production.md#start-the-cluster", "guides/production.md#check")
SERVICES = ("guides/services.md#join-the-host", "guides/services.md#check")
APPLICATIONS = tuple(f"guides/applications.md#{each}" for each in ("join-the-host", "configure-the-program", "check"))
MANY_HOSTS = "guides/services.md#join-many-hosts"
PACKAGE = os.environ.get("TEST_PACKAGE")  # from scripts/package-trial, whose hosts have neither Python nor PostgreSQL


def install_deb(site: Site) -> None:
    _, (command, *_) = blocks("guides/install.md#with-a-package")
    for host in site.values():
        shutil.copy(PACKAGE, host.path("/root"))
        host.run(command)


def wait_until_healthy(host: Host) -> None:
    """Repeat the doctor until it has neither a problem nor a warning."""

    def is_healthy() -> bool | None:
        done = host.attempt(DOCTOR)
        print(done.stdout)  # noqa: T201 - shown if the test fails
        return (done.returncode == 0 and all(line.startswith("OK") for line in done.stdout.splitlines())) or None

    wait_for("a doctor without a warning", is_healthy)


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    """Follow the first two guides on installed machines."""
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("production")
    with hosts.booted(directory / "hosts", MACHINES) as site:
        install_deb(site) if PACKAGE else install_wheel(site, directory / "source")
        site["web"].run("systemctl enable --now nginx")
        reader = Reader({**site, "billing": site["eu"], "ca4": site["shop"]})
        reader.follow(CLUSTER[0])
        assert "FAIL" not in site["admin"].run(f". cluster/admin.env; {DOCTOR}")  # install has waited for the election
        reader.follow(CLUSTER[1], *SERVICES)
        yield reader


@pytest.fixture
def site(reader: Reader) -> Site:
    return dict(reader.machines)


@pytest.mark.quick
def test_three_servers_and_four_hosts_need_at_most_thirty_lines() -> None:
    typed = [step for link in (*CLUSTER, *SERVICES, MANY_HOSTS, *APPLICATIONS) for step in steps(link)]
    written = [step for name in ("production", "services", "applications") for step in steps(f"guides/{name}.md")]

    assert written == [*typed, *steps("guides/applications.md#other-programs")]
    assert len(typed) <= 30
    assert [step for step in typed if re.search(r";|&&|\|\||<<", step)] == []
    assert {step.machine for step in typed} == {*MACHINES} - {"eu"}
    assert [step.split()[0] for step in typed if is_refusal(step)] == ["curl", "psql"]


def test_after_each_guide_the_right_peers_get_in_and_the_wrong_ones_do_not(reader: Reader) -> None:
    for guide in (*(() if PACKAGE else (applications, socket, jwt)), federation, backup, restore, stolen_host):
        guide(reader)
        reader.check_peers()

    all_compared("guides/production.md")
    all_compared("guides/services.md")
    if not PACKAGE:
        all_compared("guides/applications.md")
        all_compared("guides/socket.md")
        all_compared("guides/jwt.md")
    all_compared("guides/federation.md")
    all_compared("guides/backup.md")
    all_compared("guides/restore.md")
    all_compared("runbooks/stolen-host.md")


def applications(reader: Reader) -> None:
    db = reader.machines["db"]
    if not shutil.which("pg_createcluster"):
        pytest.skip("needs the Debian package postgresql")
    for unit in ("postgresql.service", "postgresql@.service"):
        shutil.copy(f"/usr/lib/systemd/system/{unit}", db.path("/usr/lib/systemd/system"))
    db.run(  # as the package does
        "rm -rf /etc/postgresql/*; install -d -o postgres /var/lib/postgresql /var/log/postgresql; "
        "pg_createcluster 15 main -- --no-sync; systemctl enable --now postgresql postgresql@15-main"
    )
    reader.follow(*APPLICATIONS)


def socket(reader: Reader) -> None:
    reader.follow(*(f"guides/socket.md#{each}" for each in ("add-the-socket", "use-it-from-a-program", "check")))


def jwt(reader: Reader) -> None:
    reader.follow(*(f"guides/jwt.md#{each}" for each in ("turn-it-on", "fetch-and-verify-a-token", "check")))


def federation(reader: Reader) -> None:
    """One machine is the partner's server, admin shell and host."""
    guide, eu, web = "guides/federation.md", reader.machines["eu"], reader.machines["web"]
    (flags,) = re.findall(r"created with `(.+?)`", section(f"{guide}#what-you-need"))
    eu.run(f"caserver init {flags} -out=cluster ca1={eu.address}; caserver install cluster/ca1; . cluster/admin.env")
    eu.run(
        "caserver invite -service=billing | caserver install -join-file=- -service=billing -out=/run/caserver/billing"
        " -self-reload"
    )
    strings, additions = blocks(f"{guide}#exchange-the-strings")
    for step in strings:
        reader.type(step)
    reader.attempt("admin", f"scp us.partner {eu.address}:")
    reader.attempt("admin", f"scp {eu.address}:eu.partner .")
    for step in additions:
        reader.type(step)
    arrived = "test -e /run/caserver/web/federated/eu.example.org.pem"
    wait_for("the partner's roots", lambda: web.attempt(arrived).returncode == 0 or None)
    reader.follow(f"{guide}#let-the-programs-accept-the-partner", f"{guide}#check")

    (ours,) = (step for step in reader.peers if step.machine == "shop" and step.startswith("curl"))
    code, printed = reader.attempt("shop", ours.replace(":8443", ":9443"))
    assert (code, "400" in printed) == (22, True), "the port of the partner must not trust our own roots"

    eu.run("caserver cert -cert-out=ads.crt -key-out=ads.key ads")
    (theirs,) = (step for step in reader.peers if ":9443" in step)
    code, printed = reader.attempt("eu", f"{theirs.partition('--cert')[0]} --cert ads.crt --key ads.key")
    assert (code, "403" in printed) == (22, True), "the port of the partner must admit only the listed services"


def backup(reader: Reader) -> None:
    reader.follow(
        *(f"guides/backup.md#{each}" for each in ("copy-the-automatic-backups", "save-a-backup-now", "check"))
    )
    reader.machines["admin"].run("caserver backup inspect $(ls caserver-backups/*.snap | tail -1)")


def lose(host: Host) -> None:
    """Remove all that the installation of a server has created."""
    host.run(
        "systemctl disable --now caserver; userdel caserver; "
        "rm -rf /etc/caserver /etc/systemd/system/caserver.service /var/lib/caserver* /var/log/caserver; "
        "systemctl daemon-reload"
    )


def restore(reader: Reader) -> None:
    """Restore into the running cluster, and then into new servers."""
    guide, admin, roots = "guides/restore.md", reader.machines["admin"], "caserver roots -format=pem"
    before = admin.run(roots)
    admin.run("caserver policies create -name=mistake -rules='operator = \"read\"'")
    reader.follow(f"{guide}#restore-into-the-running-cluster")
    assert "mistake" not in admin.run("caserver policies")
    reader.check_peers()

    init, (install,), finish, end_tokens = blocks(f"{guide}#restore-into-a-new-cluster")
    for name in SERVERS:
        lose(reader.machines[name])
    for step in init:
        reader.type(step)
    for name in SERVERS:
        reader.attempt("admin", f"scp -rp cluster/{name} {reader.machines[name].address}:")
        printed = reader.type(install, on=name, FOLDER=name)
        reader.machines[name].run(f"rm -r {name}")
    assert "The cluster has a leader and a root" in printed
    admin.run("cp lost/management.token old.token; . cluster/admin.env")
    inherited = "management tokens from before the restore still work"
    wait_for("a warning", lambda: inherited in admin.attempt(DOCTOR).stdout or None)
    for step in (*finish, *end_tokens):
        reader.type(step)
    assert "ACL not found" in admin.attempt("caserver acl token list -token-file=old.token").stdout
    reader.follow(f"{guide}#check")
    wait_until_healthy(admin)
    assert admin.run(roots) == before


def stolen_host(reader: Reader) -> None:
    """The host of an admitted service is stolen, and later joins again."""
    runbook, shop, web = "runbooks/stolen-host.md", reader.machines["shop"], reader.machines["web"]
    web.run(f"mkdir stolen; echo '{shop.run('cat /run/caserver/shop/combined.pem')}' > stolen/combined.pem")
    thief, honest = steps(f"{runbook}#check")
    assert reader.attempt("web", thief)[0] == 0, "the thief is refused already, so this proves nothing"

    for step in blocks(f"{runbook}#steps")[0]:
        reader.type(step, NAME="shop-1")

    reader.check(thief)
    reader.check(honest)
    code, printed = reader.attempt("shop", "/opt/spiffe/bin/python /opt/spiffe/fetch_jwt.py not-in-the-cache")
    assert PACKAGE or (code, "FetchJwtSvidError" in printed) == (1, True), printed
    for step in reader.peers:
        if step.machine == "shop":
            assert reader.attempt(step.machine, step)[0] != 0, f"the stolen host gets in: {step}"
    (join,) = (step for step in steps(SERVICES[0]) if "shop-1" in step)
    assert reader.attempt("admin", join)[0] == 0
    reader.peers.append(thief)
    wait_until_healthy(reader.machines["admin"])


def test_nginx_refuses_a_client_without_a_certificate(reader: Reader) -> None:
    curl = reader.peers[0].partition("--cert")[0]

    assert "No required SSL certificate" in reader.attempt("shop", f"{curl} --no-fail")[1]


def test_a_second_install_changes_nothing(reader: Reader, site: Site) -> None:
    look = (
        "find /etc/caserver /etc/systemd/system /etc/passwd /var/lib/caserver-workload/{host.key,joined.json} "
        "-printf '%p %i %C@\\n' 2>&1 || true; systemctl show -p MainPID caserver caserver-workload nginx"
    )
    (flags,) = re.findall(r"-join-file=- (-service=web .*)", section(SERVICES[0]))
    reader.attempt("admin", "scp -rp cluster/ca1 10.0.0.1:")
    for name, arguments in (("ca1", "ca1"), ("web", flags)):
        before = site[name].run(look)
        assert re.search("MainPID=[1-9]", before)
        site[name].run(f"caserver install {arguments}")
        assert site[name].run(look) == before


def test_the_folder_of_another_server_is_refused(reader: Reader, site: Site) -> None:
    reader.attempt("admin", "scp -rp cluster/ca2 10.0.0.1:")

    assert "has the address of ca1, not of ca2" in site["ca1"].attempt("caserver install ca2").stdout


def test_a_second_service_needs_an_update_of_the_host(reader: Reader, site: Site) -> None:
    web, install = site["web"], "caserver install -service=db -out=/srv/db -self-reload"
    code, printed = reader.attempt("admin", f"caserver invite -service=db | ssh {web.address} {install} -join-file=-")
    assert (code, "does not allow web" in printed) == (1, True)
    assert not web.path("/srv/db/cert.pem").is_symlink()

    site["admin"].run(re.search(r"`(caserver hosts update .*?)`", section("guides/services.md#other-services"))[1])
    web.run(install)
    assert web.path("/srv/db/cert.pem").is_symlink()


def test_the_files_and_commands_for_cloud_init_join_a_host(reader: Reader, site: Site) -> None:
    admin, text = site["admin"], section(MANY_HOSTS)
    ((path, command),) = re.findall(r"(?s)- path: (\S+).*runcmd:\n +- (.+?)\n", text)
    reader.follow(MANY_HOSTS)

    admin.run(f"cp shops.join {path}; env -i PATH=$PATH {command}")  # the only machine that runs no part of caserver
    admin.run(re.search(r"`(caserver hosts delete .*?)`", text)[1])

    assert admin.path("/run/caserver/shop/cert.pem").is_symlink()
    assert re.findall(r"\bshops(-?)", admin.run("caserver hosts"))[:1] == ["-"]


def test_a_machine_joins_by_its_cloud_identity_and_leaves_only_at_its_shutdown(reader: Reader, site: Site) -> None:
    """A script stands in for the command ``aws``, and the test's key for the URL of the cloud's keys."""
    guide, admin, machine = "guides/machines.md", site["admin"], site["db"]
    (path, command), *_ = re.findall(
        r"(?s)- path: (\S+).*runcmd:\n +- >\n(.+?)```", section(f"{guide}#start-the-machines")
    )
    example, admission = blocks(f"{guide}#admit-the-machines")
    for step in example:
        reader.type(step)
    admin.path("/root/aws.json").write_text(json.dumps(cloud_jwts.config_of("aws")))
    for step in admission:
        reader.type(step)
    jwt = cloud_jwts.signed(cloud_jwts.aws("i-0a1b2c3d4e5f60718"), time.time(), life=900)
    machine.attempt("systemctl disable --now postgresql postgresql@15-main; caserver uninstall -erase")
    admin.run("caserver hosts delete db-1")
    machine.path("/usr/local/bin/aws").write_text(f"#!/bin/sh\necho '{json.dumps({'WebIdentityToken': jwt})}'\n")
    machine.path(path).write_text(admin.run("cat shop.machine"))

    machine.run(f"chmod +x /usr/local/bin/aws; env -i PATH=$PATH {' '.join(command.split())}")

    def state() -> str:
        return re.search(r"aws-i-\S+ +\S+ +shop +(.+)", admin.run("caserver hosts -all"))[1]

    reader.follow(f"{guide}#check")
    assert reader.attempt("db", reader.peers[0])[0] == 0  # as the service shop, at nginx
    machine.run("systemctl stop caserver-workload")
    assert "ends by itself" not in state()
    machine.run("systemctl start caserver-workload")
    machine.shut_down()
    wait_for("the departure", lambda: "ends by itself" in state() or None)
    machine.boot()
    wait_for("the return", lambda: state().startswith("current") or None)
    all_compared("guides/machines.md")


def test_all_units_return_after_a_power_loss(reader: Reader, site: Site) -> None:
    for name in SERVERS:
        site[name].run("systemctl stop caserver")
    site["web"].boot()
    reader.check(reader.peers[0])  # nginx must not need the servers to start

    for name in SERVERS:
        site[name].boot()
    wait_until_healthy(site["admin"])


def test_recovery_replaces_a_lost_server(reader: Reader, site: Site) -> None:
    start, finish = blocks("runbooks/lost-server.md#steps")
    lose(site["ca3"])
    reader.attempt("admin", "scp -rp cluster/ca3 10.0.0.3:FOLDER")
    site["ca3"].run("\n".join(start))

    wait_until_healthy(site["admin"])
    site["ca3"].run("\n".join(finish))


def test_a_new_machine_replaces_a_server_which_systemd_then_leaves_stopped(reader: Reader, site: Site) -> None:
    removed, new = site["ca2"], site["ca4"]
    for step in (*steps("guides/servers.md#add-a-server"), *steps("guides/servers.md#remove-a-server")):
        command = step.replace("10.0.0.8", new.address)  # the host shop stands in for the new machine
        code, printed = reader.attempt("ca4" if step.machine == "ca4" else "admin", command)
        assert code == 0, printed

    wait_until_healthy(site["admin"])
    wait_for("the end of ca2", lambda: "inactive" in removed.attempt("systemctl is-active caserver").stdout or None)
    assert removed.attempt("systemctl start caserver").returncode
    assert "SubState=failed" in removed.run("systemctl show -p SubState caserver")  # not auto-restart
    wait_for("the host to know ca4", lambda: new.address in new.run("cat /var/lib/caserver-workload/*.json") or None)
