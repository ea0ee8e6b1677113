"""guides/sealed-secret.md, typed on one host with systemd: OpenBao's own program in the real sandbox of the unit."""

import re
import shutil

import pytest

from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.manual import all_compared, blocks, compare, section
from tests.testkit.processes import hosts, netns
from tests.testkit.processes.cluster import keygen, wait_for
from tests.testkit.processes.wheel import install_wheel
from tests.testkit.programs.openbao import ROOT_TOKEN, binary
from tests.testkit.programs.transit import GUIDE, script

pytestmark = [pytest.mark.story, pytest.mark.slow, pytest.mark.program]

ADDRESS = f"{netns.PREFIX}.2:18200"  # a second host, which outlives a reboot of the first
ROLE = "/etc/transit-role"
SECRET, AGENT = "/etc/caserver/cluster_secret", "/etc/caserver/conf.d/agent.hcl"
HIDDEN = "/tmp/role"  # noqa: S108 - the user caserver can read it, but the unit has another /tmp
BAO = f"BAO_ADDR=http://{ADDRESS} BAO_TOKEN={ROOT_TOKEN} bao"
HIDE = f"ln -sf {HIDDEN} {ROLE}"
SHOW = f"cp --remove-destination {HIDDEN} {ROLE}"


@pytest.fixture
def host(tmp_path):
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    with hosts.booted(tmp_path / "hosts", ("ca1", "bao")) as site:
        install_wheel(site, tmp_path / "source")
        host = site["ca1"]
        other = site["bao"]
        shutil.copy(binary(), host.path("/opt/bao"))
        for machine in site.values():
            machine.path("/usr/local/bin/transit").write_text(script(f"http://{ADDRESS}"))
            machine.run("ln -s /opt/bao /usr/local/bin; chmod 755 /usr/local/bin/{bao,transit}")
        server = f"bao server -dev -dev-no-store-token -dev-root-token-id={ROOT_TOKEN} -dev-listen-address={ADDRESS}"
        other.run(f"touch /run/bao.log; {server} > /run/bao.log 2>&1 &")
        wait_for("OpenBao", lambda: "Root Token:" in other.path("/run/bao.log").read_text() or None)
        for step in blocks(f"{GUIDE}#what-you-need")[0]:
            host.run(step.replace("bao ", f"{BAO} ").replace("10.0.0.1/", f"{host.address}/"))
        host.run(f"mkdir -p /media/safe; cp {ROLE} {HIDDEN}")
        try_stolen_login(host, other)
        yield host


def typed(host, *steps):
    for step in steps:
        command = re.sub(r"ca1=.*", f"ca1={host.address}", step).replace("install ca1", "install cluster/ca1")
        compare(step, host.run(command))


def refusal(host, command):
    done = host.attempt(command)
    assert done.returncode == 1, done.stdout
    return done.stdout


def delete_key_and_rescue(host):
    key = "transit/keys/caserver"
    host.run(f"{BAO} write {key}/config deletion_allowed=true; {BAO} delete {key}; {BAO} write -f {key}")
    (seal,), (take,) = blocks(f"{GUIDE}#if-the-sealing-key-is-lost")
    host.run(HIDE)
    assert "could not seal the secret in its memory" in refusal(host, seal)
    host.run(SHOW)
    typed(host, seal, take.removeprefix("ssh root@10.0.0.1 "), "caserver backup")


def try_stolen_login(host, thief):
    shutil.copy(host.path(ROLE), thief.path(ROLE))
    for _ in range(6):  # five wrong passwords would lock the servers out, too
        assert "unauthorized by CIDR restrictions" in thief.attempt("transit open").stdout


def reboot_and_check(host, reboot, doctor):
    assert reboot == "reboot"
    host.run(f"rm {HIDDEN}")
    host.boot()
    host.run(". cluster/admin.env")
    wait_for("a healthy server", lambda: host.attempt(doctor).returncode == 0 or None)
    host.run("caserver cert shop")
    assert host.path(SECRET).read_text().startswith("sealed:")


def restart_with_the_home_for_clouds(host):
    (lines,) = re.findall(r"(?s)```sh\n(.+?)```", section(f"{GUIDE}#other-key-services"))
    file = host.path("/usr/local/bin/transit")
    file.write_text(f"#!/bin/sh\n{lines}mkdir $HOME/login || exit\n{file.read_text().replace('exec ', '')}")
    host.run("systemctl restart caserver; caserver secret seal")
    assert host.run("ls /dev/shm") == ""


def test_the_guide_works_and_only_the_verdict_of_the_service_counts(host):
    ((init, install),) = blocks(f"{GUIDE}#start-a-new-cluster")
    on_server, in_folder, reboot = blocks(f"{GUIDE}#seal-a-running-cluster")
    ((doctor,),), ((unseal,),) = blocks(f"{GUIDE}#check"), blocks(f"{GUIDE}#the-way-back")
    typed(host, init)

    host.run(HIDE)
    assert re.search(f"keeps trying: .*{ROLE}: No such file", refusal(host, "caserver install cluster/ca1"))
    assert "the server has not started" in refusal(host, unseal)
    host.run(f"systemctl kill -s STOP caserver; {SHOW}")  # otherwise its next attempt may come before the command
    typed(host, install)
    assert host.run("systemctl show -p MemorySwapMax --value caserver").strip() == "0"
    pid = host.run(". cluster/admin.env; systemctl show -p MainPID caserver")

    host.run(HIDE)
    assert "Do not restart this server" in refusal(host, "caserver reload")
    compare(doctor, refusal(host, doctor))
    host.run(SHOW)

    host.run(f"cp {SECRET} /root/saved; truncate -s 40 {SECRET}")
    assert f"{SECRET} has changed" in refusal(host, "caserver reload")
    assert f"{SECRET} has changed" in refusal(host, doctor)
    host.run(f"cp /root/saved {SECRET}")

    typed(host, *blocks(f"{GUIDE}#keep-a-way-to-the-backups")[0], unseal)
    secret = host.path(SECRET).read_text()
    assert [file.read_text() for file in host.path("/media/safe").glob("*/ca1/cluster_secret")] == [secret]
    assert re.search("WARN .* SecretNotSealed: ca1", host.run("caserver reload; caserver doctor"))
    host.run(f"caserver secret unseal -dir=cluster; sed -i '/^cluster_secret_seal/,/^}}/d' {AGENT} cluster/*/agent.hcl")
    assert "SecretNot" not in host.run("systemctl reload caserver; caserver reload; caserver doctor")

    typed(host, *on_server[:2])
    host.run("mount --bind -o ro /etc/caserver /etc/caserver")
    assert "Read-only file system" in refusal(host, on_server[2])
    host.run("umount /etc/caserver")
    host.run(HIDE)
    assert "is as before, because the server could not open" in refusal(host, on_server[2])
    assert host.path(SECRET).read_text() == secret
    host.run(SHOW)
    typed(host, on_server[2], *in_folder)

    new = keygen()
    host.run(HIDE)
    assert "is as before: the server could not open" in refusal(host, f"echo {new} | caserver secret set -round=1")
    host.run(f"{SHOW}; echo {new} | caserver secret set -round=1")

    delete_key_and_rescue(host)

    assert host.run("systemctl show -p MainPID caserver") == pid
    reboot_and_check(host, *reboot)
    restart_with_the_home_for_clouds(host)
    host.run("caserver cert web; journalctl > /var/log/caserver/journal")
    places = ("/etc/caserver", "/run/caserver-secret", "/var/lib/caserver", "/var/log/caserver", "/root/cluster")
    assert leaks(files_in(*map(host.path, places)), secret.strip(), new) == []
    all_compared("guides/sealed-secret.md#start-a-new-cluster")
    all_compared("guides/sealed-secret.md#seal-a-running-cluster")
    all_compared("guides/sealed-secret.md#keep-a-way-to-the-backups")
    all_compared("guides/sealed-secret.md#check")
    all_compared("guides/sealed-secret.md#the-way-back")
