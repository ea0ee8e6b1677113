"""The guide for Ansible: the example playbook sets up machines with systemd, over SSH."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator

import pytest

from tests.testkit.judges.leaks import leaks
from tests.testkit.manual import Typed, all_compared, blocks, steps
from tests.testkit.processes import hosts, netns
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.hosts import Host
from tests.testkit.processes.reader import Reader
from tests.testkit.processes.wheel import install_wheel

pytestmark = [pytest.mark.story, pytest.mark.timeout(1500)]

GUIDE = "guides/ansible.md"
MACHINES = ("ca1", "ca2", "ca3", "web", "shop", "admin")  # in the order of their addresses
# At this verbosity, Ansible shows each connection, command line and result. A terminal would need the right to audit.
SETTINGS = "LC_ALL=C.UTF-8 ANSIBLE_VERBOSITY=3 ANSIBLE_SSH_USETTY=false ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3"
SSHD = "/usr/sbin/sshd -f /dev/null -h /root/host_key -o 'Subsystem sftp internal-sftp'"


@pytest.fixture
def reader(tmp_path) -> Iterator[Reader]:
    """Return machines that have caserver and nothing of a cluster."""
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    if not all(shutil.which(program, path=hosts.PATH) for program in ("ansible-playbook", "sshd")):
        pytest.skip("needs the Debian packages ansible-core and openssh-server")
    with hosts.booted(tmp_path / "hosts", MACHINES) as site:
        install_wheel(site, tmp_path / "source")
        site["web"].run("systemctl enable --now nginx")
        site["admin"].run(f"mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; export {SETTINGS}")
        site["admin"].command_timeout = 400  # a playbook starts hundreds of processes
        yield Reader(site)


def start_ssh(host: Host, admin: Host) -> None:
    key = admin.path("/root/.ssh/id_ed25519.pub").read_text()
    host.run(
        f"mkdir -p .ssh /run/sshd; echo '{key}' > .ssh/authorized_keys; usermod -p '*' root; "
        f"ssh-keygen -q -t ed25519 -N '' -f host_key; {SSHD}"
    )
    scan = f"ssh-keyscan -t ed25519 {host.address} | grep ed25519 >> .ssh/known_hosts"
    wait_for(f"SSH on {host.name}", lambda: admin.attempt(scan).returncode == 0 or None)


def require_no_secret(reader: Reader, printed: str) -> None:
    """Ansible also writes the arguments of its modules to the journal."""
    admin = reader.machines["admin"]
    secrets = [admin.run(f"cat cluster/{file}").strip() for file in ("ca1/cluster_secret", "management.token")]
    journals = "".join(host.run("journalctl --all") for host in reader.machines.values())
    assert not leaks((printed + journals).encode(), *secrets, "caserver-join-1/")


def test_the_playbook_can_be_repeated_and_leaves_out_a_revoked_host(reader: Reader) -> None:
    downloads, (playbook,) = blocks(f"{GUIDE}#run-the-playbook")
    for step in downloads:
        reader.type(step)
    reader.machines["admin"].run(f"sed -i 's/10[.]0[.]0[.]/{netns.PREFIX}./' inventory.yml")

    printed = first_run(reader, playbook)
    admitted, refused, repetition = steps(f"{GUIDE}#check")
    reader.check(admitted)
    reader.check(refused)
    reader.type(repetition)
    printed += revocation(reader, admitted)
    reader.check(admitted)

    require_no_secret(reader, printed)
    wrong_inventories(reader, playbook)
    program_that_cannot_reload(reader, playbook)
    rebuilt_machines(reader, playbook)
    all_compared("guides/ansible.md")


def first_run(reader: Reader, playbook: Typed) -> str:
    """One server is out of reach at first, so the next run has to complete the work."""
    site = reader.machines
    for name in ("ca1", "ca2", "web", "shop"):
        start_ssh(site[name], site["admin"])
    code, interrupted = reader.attempt("admin", playbook)
    assert (code != 0, "Repair ca3, and run the playbook again" in interrupted) == (True, True), interrupted
    start_ssh(site["ca3"], site["admin"])

    printed = reader.type(playbook)

    assert not any(site[name].path("/run/caserver-folder").exists() for name in ("ca1", "ca2", "ca3"))
    return interrupted + printed


def revocation(reader: Reader, admitted: Typed) -> str:
    """Revoke a host and edit a policy by hand. One run repairs the policy without that host, and a later run brings it back."""
    admin = reader.machines["admin"]
    (admin_shell, revoke, playbook), (readmit, playbook_for_shop) = blocks(f"{GUIDE}#a-revoked-host")
    reader.type(admin_shell)
    reader.type(revoke)
    admin.run("caserver revoke -service=web")
    admin.run("caserver policies update monitoring -rules='operator = \"write\"'")
    assert admin.attempt("caserver apply -dry-run mesh.hcl").returncode == 2

    printed = reader.type(playbook)

    assert f"<{reader.machines['web'].address}>" in printed
    assert f"<{reader.machines['shop'].address}>" not in printed, "Ansible has connected to the revoked host"
    assert "shop-1" not in admin.run("caserver hosts")
    assert reader.attempt("shop", admitted)[0] != 0
    assert 'operator = "read"' in admin.run("caserver apply -dry-run mesh.hcl; caserver policies read monitoring")

    reader.type(readmit)
    admin.run("caserver invite shop-1 -ensure -service=shop")  # as by a run that ended before it reached the host
    return printed + reader.type(playbook_for_shop)


def wrong_inventories(reader: Reader, playbook: Typed) -> None:
    """Neither a host that has joined nor a new one may change the machine of another host."""
    site = reader.machines
    files = [site["web"].path(name) for name in ("/etc/caserver/workload.hcl", "/var/lib/caserver-workload/host.key")]
    before = [file.read_bytes() for file in files]
    site["admin"].run(f"sed 's/{site['shop'].address}/{site['web'].address}/' inventory.yml > twins.yml")
    site["admin"].run("sed 's/web-1/web-2/' inventory.yml > new.yml")
    site["admin"].run("sed 's/caserver_names/caserver_name/' inventory.yml > misspelt.yml")

    for options, reason in {
        "-i twins.yml --limit shop-1": "web-1 and shop-1 have the same ansible_host",
        f"--limit shop-1 -e ansible_ssh_host={site['web'].address}": "This machine is another host",
        "-i misspelt.yml --limit web-1": "optionally `caserver_names",
        "-i new.yml --limit web-2": "This machine is another host",
    }.items():
        command = playbook.replace("-i inventory.yml", "") if options.startswith("-i") else playbook
        code, printed = reader.attempt("admin", f"{command} {options}")
        assert (code != 0, reason in printed) == (True, True), printed

    assert [file.read_bytes() for file in files] == before
    site["admin"].run("caserver hosts delete web-2")


def program_that_cannot_reload(reader: Reader, playbook: Typed) -> None:
    """The playbook changes the names of web, so its agent must reload nginx."""
    site = reader.machines
    site["web"].run("echo broken > /etc/nginx/conf.d/broken.conf")
    site["admin"].run("sed -i 's/www.example.org/shop.example.org/' mesh.hcl")

    code, printed = reader.attempt("admin", f"{playbook} --limit ca1,web-1")

    assert code != 0
    assert re.search(r'(?s)"web: its command exec .*caserver hosts read web-1', printed), printed


def rebuilt_machines(reader: Reader, playbook: Typed) -> None:
    """A thief can make a machine look new, so neither a server nor a host gets a secret for that."""
    site = reader.machines
    for name in ("ca3", "shop"):
        site[name].run("caserver uninstall -erase")

    _, printed = reader.attempt("admin", f"{playbook} --limit ca3")
    _, of_shop = reader.attempt("admin", f"{playbook} --limit shop-1")

    assert "ca3 has no server, and the cluster may have started already" in printed
    assert not site["ca3"].path("/etc/caserver/cluster_secret").exists()
    assert re.search(r"(?s)This machine has not joined as shop-1.*caserver hosts delete shop-1 -rejoin", of_shop), (
        of_shop
    )
    assert not site["shop"].path("/var/lib/caserver-workload/host.key").exists()
