"""The guide post-quantum.md, typed while nginx, Envoy and Python call each other."""

from __future__ import annotations

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from caserver.pki.certificates import is_issued_by, load_certificate, read_first
from caserver.pki.keys import key_info
from caserver.pki.post_quantum.library import has_mldsa
from caserver.pki.post_quantum.trial import HEADER
from tests.testkit.manual import all_compared, steps
from tests.testkit.processes.cluster import LOOPBACK, SLOW_POLL, wait_for
from tests.testkit.programs import new_openssl
from tests.testkit.programs.examples import ENVOY
from tests.testkit.traffic.asker import ask
from tests.testkit.traffic.callers import shake, wait_until_accepted
from tests.testkit.traffic.service_mesh import NGINX
from tests.testkit.trials.post_quantum.site import JAVA, Site

pytestmark = [
    pytest.mark.story,
    new_openssl.needs_new_openssl,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("java", "nginx", ENVOY))),
        reason="needs Java, nginx, Envoy and root",
    ),
]
GUIDE = "guides/post-quantum.md"
ROOTS = "/v1/connect/ca/roots"
EC, MLDSA = ("ec", 256), ("mldsa", 65)


def roots(site):
    return site.cluster.leader().get(f"{ROOTS}?consistent").json()


def flows(site):
    """Wait until each client has called each of its peers again. No request may ever have failed."""
    before = site.callers.counts()

    def has_called():
        assert not any(site.callers.errors.values()), site.callers.errors
        return all(count >= before[name] + 4 for name, count in site.callers.counts().items()) or None

    wait_for("requests", has_called)


def arrives(site, root_type, leaf_type):
    """Wait until all services use leaves of the active root with such keys."""
    (root,) = (load_certificate(each["RootCert"]) for each in roots(site)["Roots"] if each["Active"])
    assert key_info(root.public_key()) == root_type

    def has_arrived():
        served = ask(new_openssl.PYTHON, site.ports, served={})["served"].values()
        leaves = map(read_first, (*served, (site.hosts["shop-1"].files("shop") / "cert.pem").read_text()))
        return all(is_issued_by(each, root) and key_info(each.public_key()) == leaf_type for each in leaves) or None

    wait_for("the new leaves", has_arrived, poll=SLOW_POLL)
    flows(site)


def trusted(site):
    return {each["ID"]: each["Active"] for each in roots(site)["Roots"]}


def withdraw_former_roots(site, flags=""):
    withdraw, _ = steps(f"{GUIDE}#check")
    former = [root for root, is_active in trusted(site).items() if not is_active]
    # A withdrawal also removes the roots that have cross-signed this one, so a later command may find nothing to do.
    printed = [site.shell.type(withdraw + flags, fails=None, ID=each) for each in former]
    assert [*trusted(site).values()] == [True], printed
    flows(site)


def old_programs_stop_the_change_and_survive_an_override(site):
    refused, *_ = steps(f"{GUIDE}#change-the-root")
    before = roots(site)

    site.shell.type(refused, fails=True)

    assert roots(site) == before
    assert site.old_nginx_fault() == ""

    site.shell.type(f"{refused} -allow-refusal=billing,legacy -allow-unchecked")
    arrives(site, MLDSA, EC)
    wait_for("the new chain of legacy", lambda: "ca md too weak" in site.old_nginx_fault() or None, poll=SLOW_POLL)

    site.shell.type(steps(f"{GUIDE}#the-way-back")[0])
    arrives(site, EC, EC)
    wait_for("the former chain of legacy", lambda: not site.old_nginx_fault() or None, poll=SLOW_POLL)
    for service, port in (("legacy", NGINX), ("billing", JAVA)):
        host = site.hosts["old-1"]
        wait_until_accepted(partial(shake, host.port(port), host.files(service)))
    assert site.agents["old-1"].stop() == 0
    site.shell.type("caserver hosts delete old-1")


def the_root_changes_although_the_leader_dies_in_the_trial(site):
    _, try_program, change = steps(f"{GUIDE}#change-the-root")
    site.shell.type(try_program, HOST=LOOPBACK, PORT=str(site.ports["web"]))
    cluster, agent, before = site.cluster, site.agents["web-1"].process, trusted(site)
    leader = cluster.leader()

    agent.send_signal(signal.SIGSTOP)  # so the trial stays open
    with ThreadPoolExecutor() as pool:
        typing = pool.submit(site.shell.run, change, fails=True)
        wait_for("the trial", lambda: typing.done() or leader.get(ROOTS).headers.get(HEADER.lower()))
        cluster.kill(leader)
        agent.send_signal(signal.SIGCONT)

    assert f"{leader.name} does not answer: start it" in typing.result()
    assert trusted(site) == before
    cluster.restart(leader)
    cluster.wait_ready()
    site.shell.type(change)
    arrives(site, MLDSA, EC)


def the_leaves_change_although_the_leader_dies_meanwhile(site):
    try_program, change = steps(f"{GUIDE}#change-the-leaves")
    tried = site.shell.type(try_program, HOST=LOOPBACK, PORT=str(site.ports["orders"]))
    assert "accepts chains with an mldsa-65 root and mldsa-65 leaves" in tried
    if not has_mldsa():
        assert "refuse     web on host web-1: the Python of its agent" in site.shell.run(change, fails=True)
    site.upgrade_agent("web-1")

    site.shell.type(change)
    site.cluster.kill(leader := site.cluster.leader())

    arrives(site, MLDSA, MLDSA)
    site.cluster.restart(leader)
    site.cluster.wait_ready()
    withdraw_former_roots(site)
    _, doctor = steps(f"{GUIDE}#check")
    wait_for("the reloads", lambda: "FAIL" not in site.shell.run(doctor, fails=None) or None, poll=SLOW_POLL)
    site.shell.type(doctor)


def a_thief_is_refused(site):
    thief = site.stolen_leaf("shop-2")
    assert key_info(read_first(thief["Chain"]).public_key()) == MLDSA
    assert ask(new_openssl.PYTHON, site.ports, thief=thief)["thief"] == dict.fromkeys(site.ports, True)

    assert "Revoked: host shop-2." in site.shell.type("caserver revoke -host=shop-2")

    assert ask(new_openssl.PYTHON, site.ports, thief=thief)["thief"] == dict.fromkeys(site.ports, False)
    arrives(site, MLDSA, MLDSA)


def the_mesh_returns_to_ecdsa(site):
    site.shell.type(steps(f"{GUIDE}#the-way-back")[1])
    arrives(site, EC, EC)
    withdraw_former_roots(site, " -now")  # no Java is left
    for port in site.ports.values():  # with the OpenSSL of the distribution
        wait_until_accepted(partial(shake, port, site.hosts["shop-1"].files("shop")))


def test_a_live_mesh_moves_to_mldsa_and_back(tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path)
        old_programs_stop_the_change_and_survive_an_override(site)
        the_root_changes_although_the_leader_dies_in_the_trial(site)
        the_leaves_change_although_the_leader_dies_meanwhile(site)
        a_thief_is_refused(site)
        the_mesh_returns_to_ecdsa(site)
        flows(site)
    all_compared("guides/post-quantum.md")
