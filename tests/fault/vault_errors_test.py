"""Errors of a Vault server as users of a real cluster see them.

One caserver and one Vault server live through all tests. After each test the same root is active and signs.
"""

from __future__ import annotations

import http.client
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from caserver.pki.csr import make_csr
from tests.testkit.judges.invariants import verifies
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node, Reply, wait_for
from tests.testkit.programs.openbao import Server, on_disk, unique
from tests.testkit.programs.vault import imported, own_root

OK, BAD, BAD_GATEWAY, UNAVAILABLE = (
    int(http.client.OK),
    int(http.client.BAD_REQUEST),
    int(http.client.BAD_GATEWAY),
    int(http.client.SERVICE_UNAVAILABLE),
)
EVERYTHING = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }'
ROOTS = "/v1/connect/ca/roots"


@dataclass
class World:
    """A server whose CA is in Vault."""

    node: Node
    server: Server
    root: str
    intermediate: str

    def config(self, **changes: Any) -> dict[str, Any]:
        config = {
            "Address": self.server.address,
            "Token": self.server.token,
            "RootPKIPath": self.root,
            "IntermediatePKIPath": self.intermediate,
        }
        return {key: value for key, value in {**config, **changes}.items() if value is not None}

    def put(self, *, provider: str = "vault", top: dict[str, Any] | None = None, **changes: Any) -> Reply:
        """Set the current configuration with changes."""
        config = self.config(**changes) if provider == "vault" else changes
        return self.node.put(CONFIGURATION, {"Provider": provider, "Config": config, **(top or {})})

    def roots(self) -> list[dict[str, Any]]:
        return list(self.node.get(ROOTS).json()["Roots"])

    def active(self) -> str:
        return str(self.node.get(ROOTS).json()["ActiveRootID"])

    def sign(self) -> Reply:
        """Request a new leaf."""
        domain = self.node.get(ROOTS).json()["TrustDomain"]
        csr = make_csr(private_key("ec-256-b"), f"spiffe://{domain}/ns/default/dc/dc1/svc/web")
        return self.node.put("/v1/connect/ca/sign", csr)

    def signs(self) -> bool:
        reply = self.sign()
        return reply.status == OK and verifies(reply.json()["CertPEM"], {root["RootCert"] for root in self.roots()})

    def degraded(self) -> dict[str, str]:
        ready = self.node.get("/v1/status/ready")
        return {each["Code"]: each["Reason"] for each in ready.json()["Degraded"]} if ready.status == OK else {}

    def recovers(self) -> None:
        wait_for("a leaf to be signed", lambda: self.signs() or None)

    def reports(self, code: str) -> str:
        """Wait for a degradation and return its reason."""
        return wait_for(f"{code} in /v1/status/ready", lambda: self.degraded().get(code))


@pytest.fixture(scope="module")
def living(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    directory = tmp_path_factory.mktemp("vault-errors")
    (directory / "openbao").mkdir()
    with on_disk(directory / "openbao") as (server, _):
        root, intermediate = unique("root"), unique("intermediate")
        config = {
            "address": server.address,
            "token": server.token,
            "root_pki_path": root,
            "intermediate_pki_path": intermediate,
        }
        connect = {"ca_provider": "vault", "ca_config": config}
        with Cluster(directory, ["n1"], connect=connect).start_ready() as cluster:
            yield World(cluster.nodes[0], server, root, intermediate)


@pytest.fixture
def world(living: World) -> Iterator[World]:
    """Check that the same root signs after the test."""
    before = living.active()
    yield living
    assert living.active() == before
    living.recovers()


def refused(world: World, reply: Reply, *words: str) -> None:
    """Check that a mistake of the caller is named and changes nothing."""
    assert reply.status == BAD, reply.text
    for text in words:
        assert text in reply.text
    assert world.server.token not in reply.text
    assert world.signs()


async def test_the_configuration_does_not_show_the_token(world: World) -> None:
    shown = world.node.get(CONFIGURATION).text
    assert world.node.get(CONFIGURATION).json()["Config"]["Token"] == "<redacted>"
    assert world.server.token not in shown + world.node.log


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"Token": "s.sesame"}, ("Token: the Vault token was refused", "lookup-self")),
        ({"RootPKIPath": None}, ("error configuring provider: must provide a valid path to a root PKI backend",)),
        (
            {"IntermediatePKIPath": None},
            ("error configuring provider: must provide a valid path for the intermediate PKI backend",),
        ),
        ({"Token": None, "Address": "http://127.0.0.1:1"}, ("error configuring provider: must provide a Vault token",)),
        (
            {"IntermediateCertTTL": "2h"},
            ("error configuring provider: Intermediate Cert TTL must be greater or equal than 3h",),
        ),
        ({"Address": "vault.example.com"}, ("Address",)),
        ({"Address": "https://user:sesame@vault.example.com"}, ("Address",)),
        ({"Token": "sesame\nopen"}, ("Token",)),
        ({"Token": None, "TokenFile": "elsewhere"}, ("TokenFile",)),
        ({"RootPKIpat": "x", "RootPKIPath": None}, ("RootPKIPath",)),
    ],
    ids=[
        "wrong token",
        "no root path",
        "no intermediate path",
        "no token",
        "short intermediates",
        "address without a scheme",
        "address with credentials",
        "token with a newline",
        "a file over HTTP",
        "a misspelt key",
    ],
)
def test_an_invalid_configuration_is_rejected(world: World, changes: dict[str, Any], words: tuple[str, ...]) -> None:
    before = world.node.get(CONFIGURATION).json()
    reply = world.put(**changes)
    refused(world, reply, *words)
    assert "sesame" not in reply.text
    assert world.node.get(CONFIGURATION).json() == before


@pytest.mark.parametrize("key", ["RootPKIPath", "IntermediatePKIPath"])
def test_a_mount_of_another_kind_is_rejected(world: World, key: str) -> None:
    path = world.server.mount(unique("kv"), "kv")
    changes: dict[str, Any] = {key: path}
    refused(world, world.put(**changes), f"{path} is a kv engine")


def _sub_ca(server: Server) -> str:
    above, below = server.mount(unique("above")), server.mount(unique("below"))
    server.ask("POST", f"{above}/root/generate/internal", {"common_name": "above", "key_type": "ec", "ttl": "8000h"})
    csr = server.ask("POST", f"{below}/intermediate/generate/internal", {"common_name": "below", "key_type": "ec"})[
        "csr"
    ]
    body: dict[str, Any] = {"csr": csr, "use_csr_values": True, "format": "pem", "ttl": "7000h"}
    signed = server.ask("POST", f"{above}/root/sign-intermediate", body)["certificate"]
    server.ask("POST", f"{below}/intermediate/set-signed", {"certificate": signed})
    return below


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda server: imported(server, own_root(path_length=0)), "limits the path length to 0"),
        (_sub_ca, "has an intermediate, but"),
    ],
    ids=["path length 0", "an intermediate CA"],
)
def test_an_unsuitable_root_is_rejected(world: World, make: Callable[[Server], str], words: str) -> None:
    refused(world, world.put(RootPKIPath=make(world.server)), words)


def test_a_missing_permission_is_named_before_the_change(world: World) -> None:
    mounts = world.server.mounts().keys()
    new_root = unique("root")
    lines = [EVERYTHING, f'path "{new_root}/root/generate/internal" {{ capabilities = ["deny"] }}']
    token = world.server.restricted_token("\n".join(lines))
    reply = world.put(Token=token, RootPKIPath=new_root)
    refused(world, reply, f'path "{new_root}/root/generate/internal" {{ capabilities = ["update"] }}')
    assert token not in reply.text
    assert world.server.mounts().keys() == mounts


def test_cached_leaves_are_served_while_vault_is_sealed_or_down(world: World) -> None:
    cached = world.node.get("/v1/agent/connect/ca/leaf/cached").json()["CertPEM"]
    world.server.seal()
    reply = world.sign()
    assert (reply.status, "is sealed" in reply.text) == (UNAVAILABLE, True), reply.text
    assert int(reply.headers["retry-after"]) > 0
    world.server.stop()
    reply = world.sign()
    assert (reply.status, "cannot be reached: Connection refused" in reply.text) == (UNAVAILABLE, True), reply.text
    assert "Vault at" in world.reports("VaultUnavailable")
    assert world.node.get("/v1/agent/connect/ca/leaf/cached").json()["CertPEM"] == cached
    assert world.node.get("/v1/status/leader").json() != ""
    reply = world.put(LeafCertTTL="80h")
    assert reply.status == UNAVAILABLE, reply.text
    world.server.start()
    world.server.unseal()
    world.recovers()
    wait_for("no degradation", lambda: None if "VaultUnavailable" in world.degraded() else True)
    assert len(world.server.issuers(world.intermediate)) == 1


def test_requests_fail_at_the_deadline_while_vault_hangs(world: World) -> None:
    world.server.pause()
    try:
        reply = world.sign()
        assert (reply.status, "did not answer within" in reply.text) == (UNAVAILABLE, True), reply.text
        reply = world.put(LeafCertTTL="80h")
        assert (reply.status, "did not answer within" in reply.text) == (UNAVAILABLE, True), reply.text
        assert world.node.get(ROOTS).status == OK
        assert world.node.get("/v1/status/leader").json() != ""
    finally:
        world.server.resume()


def test_a_revoked_token_is_reported_and_can_be_replaced(world: World) -> None:
    token = world.server.restricted_token(EVERYTHING)
    assert world.put(Token=token).status == OK
    world.recovers()
    world.server.ask("POST", "auth/token/revoke", {"token": token})
    reply = world.sign()
    assert reply.status == BAD_GATEWAY, reply.text
    assert "permission denied" in reply.text
    assert token not in reply.text
    assert world.node.get(ROOTS).status == OK
    assert "refuses the token" in world.reports("VaultTokenRejected")
    assert world.put().status == OK
    assert world.signs()


def test_a_new_default_root_is_reported_and_used_after_rotate(world: World) -> None:
    before = world.server.issuers(world.root)
    (ours,) = before
    body = {"common_name": "another root", "key_type": "ec", "ttl": "20000h"}
    theirs = world.server.ask("POST", f"{world.root}/root/generate/internal", body)["issuer_id"]
    world.server.ask("POST", f"{world.root}/config/issuers", {"default": theirs})
    assert "is not the active root" in world.reports("VaultRootChanged")
    active = world.active()
    assert world.signs()
    assert world.put().status == OK
    assert world.active() == active
    assert world.node.put("/v1/connect/ca/rotate", {}).status == OK
    assert world.active() != active
    assert world.signs()
    world.server.ask("POST", f"{world.root}/config/issuers", {"default": ours})
    assert world.node.put("/v1/connect/ca/rotate", {}).status == OK
    assert world.active() == active


def test_settings_change_while_the_default_root_in_vault_is_unusable(world: World) -> None:
    active, ours = world.active(), world.server.ask("GET", f"{world.root}/config/issuers")["default"]
    body = {"common_name": "too short", "key_type": "ec", "ttl": "1h"}
    faulty = world.server.ask("POST", f"{world.root}/root/generate/internal", body)["issuer_id"]
    world.server.ask("POST", f"{world.root}/config/issuers", {"default": faulty})

    changed = world.put(LeafCertTTL="25h")

    assert (changed.status, changed.json()["Effect"]) == (OK, "store"), changed.text
    assert world.node.put("/v1/connect/ca/rotate", {}).status == BAD
    for issuer in world.server.issuers(world.intermediate):
        world.server.ask("DELETE", f"{world.intermediate}/issuer/{issuer}")
    world.recovers()
    assert world.active() == active
    world.server.ask("POST", f"{world.root}/config/issuers", {"default": ours})


def test_a_deleted_issuer_is_created_again(world: World) -> None:
    for issuer in world.server.issuers(world.intermediate):
        world.server.ask("DELETE", f"{world.intermediate}/issuer/{issuer}")
    assert world.sign().status in (BAD_GATEWAY, UNAVAILABLE)
    world.recovers()


def test_another_engine_at_the_intermediate_path_is_reported_until_it_is_removed(world: World) -> None:
    world.server.ask("DELETE", f"sys/mounts/{world.intermediate}")
    world.server.mount(world.intermediate, "kv")
    assert world.sign().status in (BAD_GATEWAY, UNAVAILABLE)
    assert f"{world.intermediate} is a kv engine" in world.reports("VaultMountChanged")
    assert world.server.mounts()[world.intermediate]["type"] == "kv"
    world.server.ask("DELETE", f"sys/mounts/{world.intermediate}")
    world.recovers()
    assert world.server.mounts()[world.intermediate]["type"] == "pki"


def test_a_rotation_away_from_a_dead_server_needs_force(living: World) -> None:
    """Cross-signing needs the old server. This test comes last, because it changes the root."""
    living.server.stop()
    reply = living.put(provider="consul")
    assert reply.status == UNAVAILABLE, reply.text
    assert living.node.get(CONFIGURATION).json()["Provider"] == "vault"
    reply = living.put(provider="consul", top={"ForceWithoutCrossSigning": True})
    assert reply.status == OK, reply.text
    assert living.signs()
    assert living.node.get(CONFIGURATION).json()["Provider"] == "consul"


def test_a_new_cluster_waits_for_a_corrected_token_and_for_vault(openbao: Server, tmp_path: Path) -> None:
    config = {
        "address": openbao.address,
        "token": "s.wrong",
        "root_pki_path": unique("root"),
        "intermediate_pki_path": unique("intermediate"),
    }
    connect = {"ca_provider": "vault", "ca_config": config}
    with Cluster(tmp_path, ["n1"], connect=connect) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        wait_for("a leader", lambda: _leader(node))
        assert node.get("/v1/agent/connect/ca/leaf/web").status == UNAVAILABLE
        cluster.wait_for_log("the Vault token was refused")
        assert "s.wrong" not in node.log
        node.config_file.write_text(node.config_file.read_text().replace("s.wrong", openbao.token))
        openbao.pause()
        try:
            assert node.put("/v1/agent/reload", "").status == OK
            cluster.wait_for_log("did not answer within")
            assert _leader(node)
        finally:
            openbao.resume()
        cluster.wait_ready(node)
        assert node.get("/v1/agent/connect/ca/leaf/web").status == OK


def _leader(node: Node) -> str | None:
    reply = node.try_get("/v1/status/leader")
    return None if reply is None or reply.status != OK else reply.json() or None
