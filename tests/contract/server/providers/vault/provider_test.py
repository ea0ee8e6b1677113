"""Vault provider on a real server: existing roots, mounts, interrupted steps, cleanup and cross-signing."""

from __future__ import annotations

import asyncio
import gc
import json
import subprocess
import weakref
from datetime import timedelta
from pathlib import Path
from typing import Any, cast

import pytest
from msgspec.structs import replace

from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import describe, load_certificate
from caserver.server.providers.ports import SignedLeaf
from caserver.server.providers.vault.session import Sessions
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.state.stored.model import HOUR
from tests.contract.server.providers.vault.steps import prepared_on, refusal, signed_by, with_shipped_policy
from tests.testkit.judges.faults import texts
from tests.testkit.judges.paths import verify_chain
from tests.testkit.keys import key_pem
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import VaultLab, imported, listed, now, order, own_root, path_of, with_vault
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.programs.vault_proxy import proxy
from tests.testkit.rigs.nodes import CLUSTER_ID

pytestmark = both_programs

DAY = timedelta(days=1)


def openssl_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


# --- existing roots ---


@pytest.mark.parametrize("key", ["ec-256", "rsa-2048"])
async def test_an_existing_root_is_used(vault: VaultLab, key: str) -> None:
    root = own_root(key=key)
    path = imported(vault.server, root, key=key)
    configuration = vault.configuration(root=path)
    inspection = await vault.provider(configuration).inspect()
    assert inspection.root_pem == root
    assert inspection.root_id == describe(root).id
    prepared = await prepared_on(vault, configuration)
    assert prepared.root_pem == root
    assert len(vault.server.issuers(path)) == 1
    await signed_by(vault, configuration, prepared)


@pytest.mark.slow
@pytest.mark.parametrize("age", [0, 45, 200, 400])
async def test_a_young_root_signs_at_once(vault: VaultLab, age: int) -> None:
    """Later versions of HashiCorp Vault refuse to backdate a certificate beyond the start of its issuer."""
    configuration = vault.configuration(root=imported(vault.server, own_root(begins=timedelta(seconds=-age))))
    prepared = await prepared_on(vault, configuration)
    leaf = await signed_by(vault, configuration, prepared)
    assert describe(leaf.pem).not_before <= now().timestamp() - (60 if age > 300 else 30)
    successor = await prepared_on(vault, vault.configuration(), epoch=2)
    crossed = await vault.provider(configuration, listed(prepared)).cross_sign(
        successor.root_pem, csr_pem=successor.root_csr, serial=1, not_before=now(), not_after=now() + DAY
    )
    assert describe(crossed).not_before <= now().timestamp() - 30


async def test_a_root_that_expires_early_shortens_intermediates_with_a_warning(vault: VaultLab) -> None:
    root = own_root(ends=10 * DAY)
    configuration = vault.configuration(root=imported(vault.server, root))
    inspection = await vault.provider(configuration).inspect()
    assert any("intermediates live shorter" in warning for warning in inspection.warnings)
    prepared = await prepared_on(vault, configuration)
    assert describe(prepared.intermediates[0]).not_after == describe(root).not_after
    assert any("intermediates live shorter" in warning for warning in prepared.warnings)


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"begins": -30 * DAY, "ends": -DAY}, "expired at"),
        ({"begins": DAY}, "is not valid before"),
        ({"ends": 2 * DAY}, "before a leaf of 72h0m0s"),
        ({"path_length": 0}, "limits the path length to 0"),
    ],
    ids=["expired", "not yet", "ends before leaves", "path length 0"],
)
async def test_a_root_that_verifiers_would_reject_is_refused(
    vault: VaultLab, options: dict[str, Any], problem: str
) -> None:
    path = imported(vault.server, own_root(**options))
    detail = await refusal(vault, vault.configuration(root=path))
    assert f"RootPKIPath: {path} cannot be the root: " in detail
    assert problem in detail


async def test_a_root_path_with_an_intermediate_but_no_chain_is_refused(vault: VaultLab) -> None:
    configuration = vault.configuration()
    await prepared_on(vault, configuration)
    _, intermediate = path_of(configuration)
    detail = await refusal(vault, vault.configuration(root=intermediate))
    assert f"{intermediate} has an intermediate, but the chain ends at certificate CN=pri-" in detail


async def test_issuers_without_a_default_are_refused(vault: VaultLab) -> None:
    path = imported(vault.server, own_root())
    vault.server.ask("DELETE", f"{path}/issuer/default")
    vault.server.ask("POST", f"{path}/issuers/import/cert", {"pem_bundle": own_root(key="ec-256-b")})
    detail = await refusal(vault, vault.configuration(root=path))
    assert "has issuers but no default" in detail


@pytest.mark.slow
async def test_the_default_of_several_roots_is_used_and_kept(vault: VaultLab) -> None:
    path = vault.server.mount(unique("many"))
    for name in ("one", "two", "three"):
        vault.server.ask(
            "POST", f"{path}/root/generate/internal", {"common_name": name, "issuer_name": name, "ttl": "8760h"}
        )
    vault.server.ask("POST", f"{path}/config/issuers", {"default": "two"})
    configuration = vault.configuration(root=path)
    prepared = await prepared_on(vault, configuration)
    assert describe(prepared.root_pem).subject == "CN=two"
    vault.server.ask("POST", f"{path}/config/issuers", {"default": "three"})
    renewed = await vault.provider(configuration, listed(prepared)).prepare(now=now(), epoch=2)
    assert renewed.root_pem == prepared.root_pem
    await signed_by(vault, configuration, renewed)


@pytest.mark.slow
async def test_every_root_and_intermediate_has_a_subject_of_its_own(vault: VaultLab) -> None:
    """OpenSSL does not count a certificate with the subject of its issuer towards a path length, but Go does."""
    prepared = [await prepared_on(vault, vault.configuration(), epoch=1) for _ in range(2)]  # a restore repeats epochs
    assert len({describe(pem).subject for each in prepared for pem in (each.root_pem, *each.intermediates)}) == 4


async def test_an_intermediate_with_the_subject_of_its_root_stays_in_use(vault: VaultLab) -> None:
    """Former releases created them."""
    server, name = vault.server, f"caserver-{CLUSTER_ID}-1"
    root, path = server.mount(unique("root")), server.mount(unique("intermediate"))
    body = {"common_name": "pri-equal.vault.ca.consul", "key_name": name, "key_type": "ec"}
    server.ask("POST", f"{root}/root/generate/internal", {**body, "ttl": "9000h", "not_before_duration": "300s"})
    csr = server.ask("POST", f"{path}/intermediate/generate/internal", body)["csr"]
    request = {"csr": csr, "use_csr_values": True, "ttl": "8760h", "not_before_duration": "300s"}
    former = server.ask("POST", f"{root}/root/sign-intermediate", request)["certificate"]
    server.ask("POST", f"{path}/intermediate/set-signed", {"certificate": former})
    configuration = vault.configuration(root=root, intermediate=path)
    prepared = await prepared_on(vault, configuration)
    assert prepared.intermediates == (former + "\n",)
    await signed_by(vault, configuration, prepared)
    renewed = await vault.provider(configuration, listed(prepared)).prepare(now=now(), epoch=2)
    await vault.clean_up(configuration, 1, keep=renewed.backend)
    await signed_by(vault, configuration, renewed)


# --- mounts ---


@pytest.mark.parametrize("which", ["root", "intermediate"])
async def test_another_engine_is_refused(vault: VaultLab, which: str) -> None:
    path = vault.server.mount(unique("kv"), "kv")
    detail = await refusal(vault, vault.configuration(**cast("dict[str, Any]", {which: path})))
    assert f"{path} is a kv engine, not a PKI engine" in detail
    assert ("RootPKIPath" in detail) == (which == "root")


@pytest.mark.parametrize("which", ["root", "intermediate"])
async def test_a_path_inside_another_engine_is_refused(vault: VaultLab, which: str) -> None:
    around = vault.server.mount(unique("around"))
    detail = await refusal(vault, vault.configuration(**cast("dict[str, Any]", {which: f"{around}/inside"})))
    assert f"{around}/inside is inside the pki engine {around}" in detail


async def test_a_path_above_an_engine_that_the_token_cannot_see_is_refused(vault: VaultLab) -> None:
    path = unique("around")
    vault.server.mount(f"{path}/inside")
    with pytest.raises(ProviderRefused, match="path is already in use"):
        await prepared_on(vault, with_shipped_policy(vault, unique("root"), path))


@pytest.mark.slow
async def test_other_issuers_at_the_intermediate_path_are_not_used_or_changed(vault: VaultLab) -> None:
    path = vault.server.mount(unique("shared"))
    foreign = {"common_name": "somebody else", "issuer_name": "foreign", "key_type": "rsa", "ttl": "8760h"}
    vault.server.ask("POST", f"{path}/root/generate/internal", foreign)
    vault.server.ask("POST", f"{path}/roles/leaf-cert", {"key_type": "rsa", "max_ttl": "1h"})
    (theirs,) = vault.server.issuers(path)
    configuration = vault.configuration(intermediate=path)
    prepared = await prepared_on(vault, configuration)
    assert vault.server.issuers(path)[theirs]["is_default"]
    await signed_by(vault, configuration, prepared)
    await vault.clean_up(configuration, 1, keep={})
    assert vault.server.issuers(path).keys() == {theirs}
    assert path in vault.server.mounts()
    assert vault.server.ask("GET", f"{path}/roles/leaf-cert")["key_type"] == "rsa"


async def test_a_changed_role_is_restored(vault: VaultLab) -> None:
    configuration = vault.configuration()
    prepared = await prepared_on(vault, configuration)
    _, path = path_of(configuration)
    vault.server.ask(
        "POST", f"{path}/roles/caserver-{CLUSTER_ID}-1", {"max_ttl": "1m", "key_type": "any", "require_cn": False}
    )
    (refused,) = await vault.provider(configuration, listed(prepared)).sign_leaves([order()])
    assert isinstance(refused, ProviderRefused)
    assert "URI Subject Alternative Names are not allowed in this role" in refused.detail
    await prepared_on(vault, configuration)
    await signed_by(vault, configuration, prepared, ttl=200 * HOUR)


async def test_the_role_refuses_other_trust_domains(vault: VaultLab) -> None:
    configuration = vault.configuration()
    prepared = await prepared_on(vault, configuration)
    foreign = replace(
        order(), spiffe_uri="spiffe://99999999-1111-4222-8333-444455556666.consul/ns/default/dc/dc1/svc/web"
    )
    (result,) = await vault.provider(configuration, listed(prepared)).sign_leaves([foreign])
    assert isinstance(result, ProviderRefused)


# --- interrupted leaders ---


async def test_repeating_prepare_creates_nothing(vault: VaultLab) -> None:
    configuration = vault.configuration()
    first = await prepared_on(vault, configuration)
    root, intermediate = path_of(configuration)
    again = await prepared_on(vault, configuration)
    assert again.backend == first.backend
    assert (len(vault.server.issuers(root)), len(vault.server.issuers(intermediate))) == (1, 1)
    assert (len(vault.server.keys_of(root)), len(vault.server.keys_of(intermediate))) == (1, 1)


@pytest.mark.slow
async def test_two_leaders_can_prepare_at_the_same_time(vault: VaultLab) -> None:
    """A former leader may not have noticed that it was replaced."""
    configuration = vault.configuration()
    prepared = await asyncio.gather(*(prepared_on(vault, configuration) for _ in range(4)))
    assert len({each.root_pem for each in prepared}) == 1
    for each in prepared:
        await signed_by(vault, configuration, each)
    root, intermediate = path_of(configuration)
    assert (len(vault.server.issuers(root)), len(vault.server.keys_of(intermediate))) == (1, 1)
    await vault.clean_up(configuration, 1, keep=prepared[0].backend)
    assert vault.server.issuers(intermediate).keys() == {prepared[0].backend["issuer"]}
    await signed_by(vault, configuration, prepared[0])


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    "step", ["root mounted", "root made", "intermediate mounted", "key made", "certificate taken in"]
)
async def test_prepare_finishes_an_interrupted_attempt(vault: VaultLab, step: str) -> None:
    configuration = vault.configuration()
    root, intermediate = path_of(configuration)
    server, name = vault.server, f"caserver-{CLUSTER_ID}-1"
    steps = ["root mounted", "root made", "intermediate mounted", "key made", "certificate taken in"]
    done = steps[: steps.index(step) + 1]
    if step == "certificate taken in":
        await prepared_on(vault, configuration)  # all but the role
        server.ask("DELETE", f"{intermediate}/roles/caserver-{CLUSTER_ID}-1")
        done = []
    if "root mounted" in done:
        server.mount(root)
    if "root made" in done:
        body = {"common_name": "begun", "issuer_name": name, "key_name": name, "ttl": "87600h"}
        server.ask("POST", f"{root}/root/generate/internal", body)
    if "intermediate mounted" in done:
        server.mount(intermediate)
    if "key made" in done:
        body = {"common_name": "begun", "key_name": name, "key_type": "ec"}
        server.ask("POST", f"{intermediate}/intermediate/generate/internal", body)
    prepared = await prepared_on(vault, configuration)
    await signed_by(vault, configuration, prepared)
    assert len(server.issuers(root)) == len(server.issuers(intermediate)) == len(server.keys_of(intermediate)) == 1


async def test_an_abandoned_change_is_cleaned_up(vault: VaultLab) -> None:
    configuration = vault.configuration()
    await prepared_on(vault, configuration, epoch=7)
    root, intermediate = path_of(configuration)
    for _ in range(2):
        await vault.clean_up(configuration, 7)
    assert intermediate not in vault.server.mounts()
    assert len(vault.server.issuers(root)) == 1


async def test_an_engine_with_another_epoch_stays(vault: VaultLab) -> None:
    configuration = vault.configuration()
    first = await prepared_on(vault, configuration, epoch=1)
    await vault.provider(configuration, listed(first)).prepare(now=now(), epoch=2)
    await vault.clean_up(configuration, 1, keep={})
    _, path = path_of(configuration)
    assert [key["key_name"] for key in vault.server.keys_of(path).values()] == [f"caserver-{CLUSTER_ID}-2"]


async def test_an_engine_of_an_operator_stays_mounted(vault: VaultLab) -> None:
    path = vault.server.mount(unique("operators"))
    configuration = vault.configuration(intermediate=path)
    await prepared_on(vault, configuration)
    await vault.clean_up(configuration, 1, keep={})
    assert path in vault.server.mounts()
    assert (vault.server.issuers(path), vault.server.keys_of(path)) == ({}, {})


async def test_cleanup_moves_the_default_to_the_active_issuer(vault: VaultLab) -> None:
    configuration = vault.configuration()
    first = await prepared_on(vault, configuration)
    second = await vault.provider(configuration, listed(first)).prepare(now=now(), epoch=2)
    _, path = path_of(configuration)
    await vault.clean_up(configuration, 1, keep=second.backend)
    issuers = vault.server.issuers(path)
    assert issuers.keys() == {second.backend["issuer"]}
    assert issuers[second.backend["issuer"]]["is_default"]


@pytest.mark.parametrize("lost", ["token", "permission"])
async def test_a_token_without_access_cannot_finish_the_cleanup(vault: VaultLab, lost: str) -> None:
    configuration = vault.configuration()
    await prepared_on(vault, configuration)
    _, path = path_of(configuration)
    policy = """
        path "auth/token/lookup-self" { capabilities = ["read"] }
        path "sys/capabilities-self" { capabilities = ["update"] }
    """
    token = vault.server.restricted_token(policy)
    if lost == "token":
        vault.server.ask("POST", "auth/token/revoke", {"token": token})
    with pytest.raises(CaserverError) as caught:
        await vault.clean_up(with_vault(configuration, token=Secret(token)), 1)
    assert f'path "{path}/key/+" {{ capabilities = ["delete"] }}' in caught.value.detail or lost == "token"
    assert "the Vault token was refused" in caught.value.detail or lost == "permission"
    assert token not in caught.value.detail
    assert len(vault.server.keys_of(path)) == 1


async def test_a_cleanup_without_mount_permission_succeeds_if_the_engine_is_gone(vault: VaultLab) -> None:
    configuration = vault.configuration()
    _, path = path_of(configuration)
    policy = f"""
        path "auth/token/lookup-self" {{ capabilities = ["read"] }}
        path "sys/capabilities-self" {{ capabilities = ["update"] }}
        path "{path}/*" {{ capabilities = ["list", "delete"] }}
    """
    token = vault.server.restricted_token(policy)
    await vault.clean_up(with_vault(configuration, token=Secret(token)), 1)


async def test_a_cleanup_succeeds_if_the_engine_is_gone(vault: VaultLab) -> None:
    await vault.clean_up(vault.configuration(), 1, 2)


# --- leaves ---


async def test_a_leaf_cannot_expire_after_the_intermediate(vault: VaultLab) -> None:
    configuration = vault.configuration(root=imported(vault.server, own_root(ends=10 * DAY)))
    prepared = await prepared_on(vault, configuration)
    (beyond,) = await vault.provider(configuration, listed(prepared)).sign_leaves([order(ttl=11 * 24 * HOUR)])
    assert isinstance(beyond, ProviderRefused)
    assert "beyond the expiration of the CA certificate" in beyond.detail
    await signed_by(vault, configuration, prepared, ttl=9 * 24 * HOUR)


@pytest.mark.slow
async def test_many_leaves_are_signed_at_the_same_time(vault: VaultLab) -> None:
    configuration = vault.configuration()
    prepared = await prepared_on(vault, configuration)
    orders = [order(service=f"s{number}") for number in range(60)]
    signed = await vault.provider(configuration, listed(prepared)).sign_leaves(orders)
    assert all(isinstance(each, SignedLeaf) for each in signed)
    assert len({each.serial for each in signed if isinstance(each, SignedLeaf)}) == 60


async def test_a_provider_cannot_sign_before_prepare(vault: VaultLab) -> None:
    (result,) = await vault.provider(vault.configuration()).sign_leaves([order()])
    assert isinstance(result, ProviderUnavailable)
    assert "no issuer yet" in result.detail


@pytest.mark.slow
async def test_a_deleted_issuer_is_reported_and_replaced(vault: VaultLab) -> None:
    configuration = vault.configuration()
    prepared = await prepared_on(vault, configuration)
    _, path = path_of(configuration)
    vault.server.ask("DELETE", f"{path}/issuer/{prepared.backend['issuer']}")
    provider = vault.provider(configuration, listed(prepared))
    (refused,) = await provider.sign_leaves([order()])
    assert isinstance(refused, ProviderRefused)
    assert "unable to find PKI issuer" in refused.detail
    assert list(texts((await provider.check_health(now())).problems)) == ["VaultIssuerMissing"]
    renewed = await provider.prepare(now=now(), epoch=2)
    assert renewed.root_pem == prepared.root_pem
    await signed_by(vault, configuration, renewed)


# --- cross-signing roots with unusual names ---


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"), [("ec-256", "ec-384"), ("ec-256", "rsa-2048"), ("rsa-2048", "ec-256-b"), ("rsa-2048", "rsa-4096")]
)
async def test_a_root_with_an_unusual_name_is_cross_signed(vault: VaultLab, old: str, new: str) -> None:
    former = vault.configuration(root=imported(vault.server, own_root(key=old), key=old))
    successor = vault.configuration(root=imported(vault.server, own_root(key=new), key=new))
    old_prepared, new_prepared = await prepared_on(vault, former), await prepared_on(vault, successor, epoch=2)
    starts, ends = now(), now() + 7 * DAY
    crossed = await vault.provider(former, listed(old_prepared)).cross_sign(
        new_prepared.root_pem, csr_pem=new_prepared.root_csr, serial=77, not_before=starts, not_after=ends
    )
    facts = describe(crossed)
    assert (facts.serial, facts.not_before, facts.not_after) == (77, starts.timestamp(), ends.timestamp())
    leaf = await signed_by(vault, successor, new_prepared)
    chain = (*new_prepared.intermediates, crossed)
    assert verify_chain(leaf.pem, chain, (old_prepared.root_pem,), now()) is None


async def test_a_cross_signed_certificate_ends_with_its_issuer(vault: VaultLab) -> None:
    former = vault.configuration(root=imported(vault.server, own_root(ends=10 * DAY)))
    old = await prepared_on(vault, former)
    crossed = await vault.provider(former, listed(old)).cross_sign(
        own_root(key="ec-384"), csr_pem=None, serial=1, not_before=now(), not_after=now() + 20 * DAY
    )
    assert describe(crossed).not_after == describe(old.root_pem).not_after


async def test_a_cross_signed_certificate_that_ends_too_late_is_refused(vault: VaultLab) -> None:
    former, target = vault.configuration(), own_root()
    old = await prepared_on(vault, former)
    with proxy(vault.server, lambda _path, _body: json.dumps({"certificate": target}).encode()) as address:
        provider = vault.provider(with_vault(former, address=address), listed(old))
        with pytest.raises(ProviderRefused, match=r"ends after .*ForceWithoutCrossSigning"):
            await provider.cross_sign(target, csr_pem=None, serial=1, not_before=now(), not_after=now() + DAY)


@pytest.mark.slow
async def test_a_root_made_by_openssl_is_cross_signed_with_the_policy_of_the_manual(
    vault: VaultLab, tmp_path: Path
) -> None:
    """HashiCorp Vault encodes the name in a CSR again, and changes its UTF8String to PrintableString."""
    former = vault.configuration()
    old = await prepared_on(vault, former)
    key = tmp_path / "root.key"
    key.write_text(key_pem("rsa-2048"))
    request = ["openssl", "req", "-new", "-key", str(key), "-subj", "/O=Example/CN=Example Mesh Root"]
    csr, target = (openssl_output(*request, *options) for options in ((), ("-x509", "-days", "7300")))
    policy = "".join(
        f'path "{path_of(former)[0]}/issuer/+/{action}" {{ capabilities = ["update"] }}\n'
        for action in ("sign-intermediate", "sign-self-issued")
    )
    provider = vault.provider(with_vault(former, token=Secret(vault.server.restricted_token(policy))), listed(old))
    crossed = await provider.cross_sign(target, csr_pem=csr, serial=1, not_before=now(), not_after=now() + DAY)
    assert load_certificate(crossed).subject.public_bytes() == load_certificate(target).subject.public_bytes()
    assert verify_chain(crossed, (), (old.root_pem,), now()) is None


@pytest.mark.slow
async def test_cross_signing_names_the_missing_permission(vault: VaultLab) -> None:
    former = vault.configuration()
    old = await prepared_on(vault, former)
    root, intermediate = path_of(former)
    policy = f"""
        path "auth/token/lookup-self" {{ capabilities = ["read"] }}
        path "{root}/issuer/+/sign-intermediate" {{ capabilities = ["update"] }}
        path "{intermediate}/*" {{ capabilities = ["update", "list"] }}
    """
    token = vault.server.restricted_token(policy)
    target = own_root(key="rsa-2048")
    provider = vault.provider(with_vault(former, token=Secret(token)), listed(old))
    with pytest.raises(ProviderRefused) as caught:
        await provider.cross_sign(target, csr_pem=None, serial=1, not_before=now(), not_after=now() + DAY)
    assert f'path "{root}/issuer/+/sign-self-issued"' in caught.value.detail
    assert "ForceWithoutCrossSigning" in caught.value.detail


# --- credentials ---


async def test_a_wrong_token_is_refused_and_not_shown(vault: VaultLab) -> None:
    detail = await refusal(vault, vault.configuration(token=Secret("s.sesame")))
    assert detail.startswith("Token: the Vault token was refused by ")
    assert "lookup-self" in detail
    assert "sesame" not in detail


async def test_a_token_that_cannot_be_renewed_is_a_warning(vault: VaultLab) -> None:
    token = vault.server.restricted_token(
        'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }', renewable=False
    )
    inspection = await vault.provider(vault.configuration(token=Secret(token))).inspect()
    (warning,) = inspection.warnings
    assert "cannot be renewed; no leaf can be signed after" in warning


async def test_equal_settings_share_a_session_until_the_last_provider_is_gone(vault: VaultLab) -> None:
    sessions = Sessions(VaultLocal(), clock=SystemClock(), workers=vault.workers, pool_size=1)
    settings = vault.configuration().settings
    assert settings is not None
    one, other = sessions.get(settings), sessions.get(replace(settings))
    assert one is other
    assert (await one.look_up_token()).ok
    gone = weakref.ref(one)
    del one, other
    gc.collect()
    assert gone() is None
