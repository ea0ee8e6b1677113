"""The signer keeps Secrets at the real API server of Kubernetes: without feature gates, and with the Roles of the chart.

The tests share one site, and each one leaves it working.
"""

from __future__ import annotations

import asyncio
import json
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from caserver.client.probe import Probe
from caserver.client.runtime import SYSTEM
from caserver.common.awaiting import first
from caserver.common.workers import DetachedWorkers
from caserver.host.signer.https import HTTPS
from caserver.host.signer.settings import read_settings
from caserver.host.signer_process import Signer
from caserver.pki.certificates import read_all, uri_sans
from tests.testkit.processes.cluster import ACL_SETTINGS, LOOPBACK, MANAGEMENT, Cluster, run_cli, wait_for
from tests.testkit.programs.helm import NEEDS_HELM
from tests.testkit.programs.kubernetes import APIServer, SignerProcess, api_server, missing_programs, pod_path
from tests.testkit.programs.kubernetes_secrets import (
    Files,
    endpoint,
    expose,
    files_of,
    grant,
    mounting_pod,
    secret_path,
    signer_settings,
    tls_context,
    tls_server,
)

pytestmark = [
    pytest.mark.story,
    NEEDS_HELM,
    pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}"),
]

WEB = "shop/web-tls"
BATCH = "jobs/batch-tls"
FOREIGN = "jobs/foreign"
# Until the last test, all signers keep the same services, so that none of them becomes a holder that is gone.
BLOCKS = {WEB: {"service": "web"}, BATCH: {"service": "batch"}}
CHECKED = BLOCKS | {WEB: {"service": "web", "check": ["web:443"]}}
WITH_FOREIGN = BLOCKS | {FOREIGN: {"service": "batch"}}
LEASE = "/apis/coordination.k8s.io/v1/namespaces/caserver/leases/caserver-signer"
LATE = {"no-role/tls": {"service": "mail"}, "no-namespace/tls": {"service": "queue"}}
TAKES_OVER = "this signer keeps the Secrets"


@dataclass
class Site:
    directory: Path
    cluster: Cluster
    kubernetes: APIServer

    def cli(self, *words: str) -> str:
        done = run_cli(*words, environ={"CONSUL_HTTP_ADDR": self.cluster.leader().url, "CONSUL_HTTP_TOKEN": MANAGEMENT})
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def settings(self, blocks: Mapping[str, Any]) -> dict[str, Any]:
        access = {"servers": [node.url for node in self.cluster], "token_file": self.directory / "token"}
        return {**access, "secret_delay": "1s", **signer_settings(self.kubernetes, blocks)}

    @contextmanager
    def signer(self, directory: Path, blocks: Mapping[str, Any] = BLOCKS) -> Iterator[SignerProcess]:
        """Run a signer, which releases the Lease at its end."""
        with SignerProcess(directory, self.kubernetes, self.settings(blocks)) as signer:
            try:
                signer.wait_ready()
                yield signer
            finally:
                signer.process.terminate()
                signer.process.wait()

    def secret(self, title: str, holds: Callable[[Files], bool] = bool) -> dict[str, Any]:
        """Return a Secret as soon as it exists, and its keys fulfil a condition."""

        def found() -> dict[str, Any] | None:
            answer = self.kubernetes.send("GET", secret_path(title))
            return answer.json() if answer.ok and holds(files_of(answer.json())) else None

        return wait_for(f"the Secret {title}", found)

    def files(self, title: str, holds: Callable[[Files], bool] = bool) -> Files:
        return files_of(self.secret(title, holds))

    def holders(self) -> dict[str, Any]:
        return self.cluster.leader().get("/v1/connect/ca/holders", token=MANAGEMENT).json()

    def finding(self, title: str, reason: str) -> dict[str, Any]:
        """Return the entry of a Secret as soon as the servers list it with this reason."""

        def found() -> dict[str, Any] | None:
            holders = self.holders()
            entries = (*holders["Holders"], *holders["Unverified"]["Named"])
            return next((entry for entry in entries if title in entry["Holder"] and entry["Reason"] == reason), None)

        return wait_for(f"{title} to be listed as {reason}", found, poll=0.2)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("secrets")
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(directory / "servers", settings={"acl": ACL_SETTINGS}))
        cluster.start()
        kubernetes = stack.enter_context(api_server(directory / "kubernetes", pod_certificates=False))
        grant(kubernetes, WITH_FOREIGN | CHECKED)
        cluster.wait_ready()
        leader = cluster.leader()
        policy = {"Name": "signer", "Rules": 'service_prefix "" { policy = "write" }'}
        leader.put("/v1/acl/policy", policy, token=MANAGEMENT)
        token = leader.put("/v1/acl/token", {"Policies": [{"Name": "signer"}]}, token=MANAGEMENT).json()["SecretID"]
        (directory / "token").write_text(token)
        yield Site(directory, cluster, kubernetes)


def connects(server: Files, client: Files) -> bool:
    """Return whether both sides accept each other."""
    with (
        tls_server((LOOPBACK, 0), lambda _: server) as address,
        socket.create_connection(address) as plain,
        suppress(OSError),
        tls_context(client, is_server=False).wrap_socket(plain) as connection,
    ):
        return connection.recv(1) == b"x"
    return False


def roots_in(files: Files) -> int:
    return len(read_all(files["ca.crt"].decode()))


def logged(signer: SignerProcess, *parts: str) -> str:
    """Return the first line of the log that has all these parts, as soon as there is one."""

    def found() -> str | None:
        return next((line for line in signer.log.splitlines() if all(part in line for part in parts)), None)

    return wait_for(f"a line with {parts}", found)


def versions(site: Site, title: str, since: dict[str, Any]) -> list[dict[str, Any]]:
    """Return each form that a Secret has had after an earlier one."""
    place, _, name = secret_path(title).rpartition("/")
    query = f"watch=true&timeoutSeconds=1&fieldSelector=metadata.name={name}"
    answer = site.kubernetes.send("GET", f"{place}?{query}&resourceVersion={since['metadata']['resourceVersion']}")
    return [json.loads(line)["object"] for line in answer.text.splitlines()]


def test_each_version_of_a_secret_works_through_a_rotation_and_a_revocation(site, tmp_path):
    with site.signer(tmp_path) as signer:
        created = site.secret(WEB)
        stolen = site.files(BATCH)
        assert (created["type"], {*created["data"]}) == ("kubernetes.io/tls", {"tls.crt", "tls.key", "ca.crt"})
        assert uri_sans(read_all(stolen["tls.crt"].decode())[0])[0].endswith("/svc/batch")
        assert connects(files_of(created), stolen)

        site.cli("rotate", "-wait")
        rotated = site.files(WEB)
        assert roots_in(rotated) == roots_in(stolen) + 1
        assert rotated["tls.key"] != files_of(created)["tls.key"]
        assert connects(rotated, stolen)

        result = site.cli("revoke", "-service=batch", "-settle=1s")

        assert "No check has seen that the old root is gone" in result
        assert connects(site.files(WEB), site.files(BATCH))
        assert not connects(site.files(WEB), stolen)
        history = [*map(files_of, (created, *versions(site, WEB, created)))]
        assert history[-1] == site.files(WEB)
        for earlier, later in pairwise(history):
            assert earlier != later, "each write costs a reload"
            assert connects(earlier, later), "a pod is one version behind its peer"
        assert "forbidden" not in signer.log


def test_a_foreign_secret_stays_as_it_is(site, tmp_path):
    theirs = {"metadata": {"name": "foreign"}, "stringData": {"tls.key": "their key"}}
    before = site.kubernetes.call("POST", "/api/v1/namespaces/jobs/secrets", theirs)

    with site.signer(tmp_path, WITH_FOREIGN) as signer:
        assert "this signer has not created it" in logged(signer, "cannot write the Secret", FOREIGN)
        assert site.kubernetes.call("GET", secret_path(FOREIGN)) == before
        assert f'caserver_signer_secret_problem{{secret="{FOREIGN}"}} 1' in signer.page("/metrics")

        site.kubernetes.call("DELETE", secret_path(FOREIGN))  # as the message says

        assert site.files(FOREIGN) == site.files(BATCH)
    site.kubernetes.call("DELETE", secret_path(FOREIGN))


def test_a_changed_or_deleted_secret_returns_with_its_key(site, tmp_path):
    with site.signer(tmp_path):
        files = site.files(WEB)
        theirs = {"labels": {"team": "shop"}, "annotations": {"example.com/reload": "true"}}
        change = {"metadata": theirs, "stringData": {"dhparam.pem": "theirs", "ca.crt": "damaged"}}
        site.kubernetes.call("PATCH", secret_path(WEB), change)

        repaired = site.secret(WEB, lambda found: found["ca.crt"] != b"damaged")

        assert files_of(repaired) == {**files, "dhparam.pem": b"theirs"}
        assert all(entries.items() <= repaired["metadata"][kind].items() for kind, entries in theirs.items())

        site.kubernetes.call("DELETE", secret_path(WEB))

        assert (site.secret(WEB)["type"], site.files(WEB)) == ("kubernetes.io/tls", files)


def test_two_signers_take_turns_and_replace_no_key(site, tmp_path):
    def await_successor() -> None:
        """A signer repairs a Secret only after it has taken the Lease, and has heard from the servers."""
        changed = batch["ca.crt"] + b"\n"  # still readable; otherwise a successor would need a new key
        site.kubernetes.call("PATCH", secret_path(BATCH), {"stringData": {"ca.crt": changed.decode()}})
        assert site.files(BATCH, lambda found: found["ca.crt"] != changed) == batch

    with site.signer(tmp_path / "one") as one, site.signer(tmp_path / "other") as other:
        web = site.secret(WEB)
        batch = site.files(BATCH)
        holder = site.kubernetes.call("GET", LEASE)["spec"]["holderIdentity"]
        assert (TAKES_OVER in one.log, TAKES_OVER in other.log) == (True, False)

        one.process.terminate()
        assert one.process.wait() == 0
        assert site.kubernetes.call("GET", LEASE)["spec"].get("holderIdentity") != holder
        await_successor()

        one.start()
        one.wait_ready()
        other.kill()
        await_successor()

        other.start()
        other.wait_ready()
        site.kubernetes.call("DELETE", LEASE)
        logged(one, "has lost the Lease")
        await_successor()

        assert site.secret(WEB) == web


def test_a_rotation_ends_after_an_outage_of_the_api_server(site, tmp_path):
    with site.signer(tmp_path) as signer:
        before = site.files(WEB), site.files(BATCH)
        site.cli("holders", "-wait")
        site.kubernetes.kill()
        try:
            site.cli("rotate")
            logged(signer, "cannot use Kubernetes")
            assert site.holders()["HoldersBehind"] == len(BLOCKS)
        finally:
            site.kubernetes.start()

        wait_for("no holder to be behind", lambda: site.holders()["HoldersBehind"] == 0 or None, poll=0.2)

        for title, former in zip((WEB, BATCH), before, strict=True):
            files = site.files(title)
            assert (roots_in(files), files["tls.key"] == former["tls.key"]) == (roots_in(former) + 1, False)
            assert connects(files, former)


@contextmanager
def signer_in_process(site: Site, directory: Path, places: Mapping[tuple[str, int], tuple[str, int]]) -> Iterator[None]:
    """Run a signer that looks for each endpoint at its place on loopback. An EndpointSlice cannot have such an address."""
    (directory / "signer.json").write_text(json.dumps(site.settings(CHECKED), default=str))
    settings = read_settings([str(directory / "signer.json")], {})
    stopping = threading.Event()

    async def serve() -> None:
        transport = HTTPS(settings.endpoint, SYSTEM.clock)
        signer = Signer(settings, transport, SYSTEM, DetachedWorkers(), lambda address: Probe(places[address]))
        await first(asyncio.to_thread(stopping.wait), signer.run())
        await signer.leave()
        await transport.close()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(asyncio.run, serve())
        try:
            yield
        finally:
            stopping.set()
            running.result()


def test_the_signer_checks_each_endpoint_and_knows_the_other_pods(site, tmp_path):
    kubernetes = site.kubernetes
    with site.signer(tmp_path):
        outdated = site.files(WEB)
    ready, ending, caller = (mounting_pod(kubernetes, WEB, name) for name in ("web", "old-web", "caller"))
    endpoints = [
        endpoint(ready, "192.0.2.1", ready=True),
        endpoint(ending, "192.0.2.2", ready=False, serving=True, terminating=True),
    ]
    part = expose(kubernetes, "shop/web", 8443, endpoints)

    with (
        tls_server((LOOPBACK, 0), lambda _: site.files(WEB)) as reloading,
        tls_server((LOOPBACK, 0), lambda _: outdated) as frozen,
        signer_in_process(site, tmp_path, {("192.0.2.1", 8443): reloading, ("192.0.2.2", 8443): frozen}),
    ):
        site.cli("rotate")
        slowest = site.finding(WEB, "NotLoaded")
        assert slowest["Problem"] == f"the pod shop/{ending['metadata']['name']} has not loaded the Secret"
        assert "kubectl -n shop rollout restart deployment/old-web" in slowest["Remedy"]

        kubernetes.call("PATCH", part, {"endpoints": endpoints[:1]})
        kubernetes.delete(ending)
        wait_for("no holder to be behind", lambda: site.holders()["HoldersBehind"] == 0 or None, poll=0.2)
        assert f"shop/{caller['metadata']['name']}" in site.finding(WEB, "Written")["Problem"]

        kubernetes.call("PATCH", f"{pod_path(caller)}/status", {"status": {"phase": "Succeeded"}})
        wait_for("the Secret to be verified", lambda: site.holders()["Verified"] == 1 or None, poll=0.2)


def test_the_signer_sees_a_keystore_without_check_and_works_without_that_right(site, tmp_path):
    kubernetes = site.kubernetes
    volumes = [{"name": "tls", "secret": {"secretName": BATCH.partition("/")[2]}}, {"name": "store", "emptyDir": {}}]
    container = {
        "image": "none",
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ("tls", "store")],
    }
    keytool, main = container | {"name": "keytool"}, container | {"name": "main"}
    pod = mounting_pod(kubernetes, BATCH, "java", volumes=volumes, initContainers=[keytool], containers=[main])
    ended = {"terminated": {"exitCode": 0, "startedAt": "2020-01-01T00:00:00Z"}}
    status = {"name": "keytool", "image": "none", "imageID": "", "ready": True, "restartCount": 0, "state": ended}
    kubernetes.call("PATCH", f"{pod_path(pod)}/status", {"status": {"initContainerStatuses": [status]}})
    with site.signer(tmp_path / "present") as signer:
        assert "kubectl -n jobs rollout restart deployment/java" in site.finding(BATCH, "NotLoaded")["Remedy"]
        assert "forbidden" not in signer.log

    path = "/apis/rbac.authorization.k8s.io/v1/namespaces/jobs/roles/caserver-signer-caserver"
    rules = kubernetes.call("GET", path)["rules"]
    # Without a check, the chart of release 0.5.0 gives only these rights.
    kubernetes.call("PATCH", path, {"rules": [rule for rule in rules if rule["resources"] == ["secrets"]]})
    with site.signer(tmp_path / "former") as signer:
        site.finding(BATCH, "PodsUnseen")
        assert "list and watch pods" in site.cli("holders")
        result = site.cli("revoke", "-service=batch", "-settle=1s")
        assert "But the signer cannot see the pods" in result
        assert len([line for line in signer.log.splitlines() if "forbidden" in line]) == 1
    kubernetes.call("PATCH", path, {"rules": rules})
    kubernetes.delete(pod)


def test_a_missing_namespace_or_role_stops_no_other_secret(site, tmp_path):
    site.kubernetes.account("no-role", "default")
    site.kubernetes.send("DELETE", secret_path(WEB))

    with site.signer(tmp_path, BLOCKS | LATE) as signer:
        assert connects(site.files(WEB), site.files(BATCH))
        for title in LATE:
            line = logged(signer, "cannot watch secrets", f"namespace={title.partition('/')[0]}")
            assert "check that the namespace exists, and that the signer has its role" in line
            assert "apply the chart again" in site.finding(title, "WriteFailed")["Remedy"]

        grant(site.kubernetes, LATE)

        assert connects(*map(site.files, LATE))
        wait_for("the end of the failures", lambda: site.holders()["Failing"] == 0 or None, poll=0.2)
    for title in LATE:
        site.kubernetes.call("DELETE", secret_path(title))

    with site.signer(tmp_path):
        for title in LATE:
            command = site.finding(title, "Removed")["Command"]
            assert "Dismissed 1 holder:" in site.cli(*command.split()[1:])
        assert "Removed" not in {holder["Reason"] for holder in site.holders()["Unverified"]["Named"]}
