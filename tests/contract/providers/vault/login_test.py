"""Refused logins and tokens of the Vault provider on a real server, which locks a user after five failed logins."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest

from caserver.errors import CaserverError, InvalidConfig, ProviderRefused
from caserver.fields import Secret
from caserver.providers.ports import Provider, SignedLeaf
from caserver.providers.vault.factory import VaultFactory
from caserver.providers.vault.settings import VaultAuthMethod, VaultLocal
from caserver.state.model import CARoot
from tests.testkit.in_process import SteppedClock
from tests.testkit.nodes import TRUST_DOMAIN
from tests.testkit.openbao import Server, unique
from tests.testkit.vault import THREADS, VaultLab, listed, now, order, with_vault
from tests.testkit.vault_programs import both_programs

pytestmark = both_programs

EVERYTHING = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }\n'
WRONG = "s.sesame"
ATTEMPTS = 8  # more than Vault allows
A_WHILE = timedelta(seconds=30)


class Leader:
    """The providers of one caserver, whose clock the test moves."""

    def __init__(self, lab: VaultLab, directory: Path) -> None:
        self.lab, self.clock = lab, SteppedClock()
        self._configuration = lab.configuration()
        self._root: CARoot | None = None
        local = VaultLocal(file_dir=directory)
        self._factory = VaultFactory(local, clock=self.clock, workers=lab.workers, pool_size=THREADS)

    async def initialize(self) -> None:
        self._root = listed(await self.lab.provider(self._configuration).prepare(now=now(), epoch=1))

    def provider(self, login: VaultAuthMethod) -> Provider:
        configuration = with_vault(self._configuration, token=None, auth_method=login)
        return self._factory.build(configuration, trust_domain=TRUST_DOMAIN, root=self._root, signing_key=None)


@dataclass(frozen=True)
class Role:
    """An AppRole."""

    server: Server
    mount: str

    @classmethod
    def create(cls, server: Server, policy: str = EVERYTHING, **options: object) -> Role:
        role = cls(server, unique("approle"))
        server.ask("POST", f"sys/auth/{role.mount}", {"type": "approle"})
        role.change(policy, **options)
        return role

    def change(self, policy: str, **options: object) -> None:
        name = unique("policy")
        self.server.ask("PUT", f"sys/policies/acl/{name}", {"policy": policy})
        self.server.ask("POST", f"auth/{self.mount}/role/ca", {"token_policies": [name], "token_ttl": "1h", **options})
        self.server.ask("POST", f"auth/{self.mount}/role/ca/role-id", {"role_id": "ca"})

    def new_secret(self) -> str:
        return str(self.server.ask("POST", f"auth/{self.mount}/role/ca/secret-id", {})["secret_id"])

    def login(self, secret: str | None = None) -> VaultAuthMethod:
        params = (("role_id", "ca"), ("secret_id", Secret(secret or self.new_secret())))
        return VaultAuthMethod("approle", self.mount, params)

    def revoke_tokens(self) -> None:
        self.server.ask("PUT", f"sys/leases/revoke-prefix/auth/{self.mount}", {"sync": True})


@pytest.fixture
def leader(vault_server: Server, tmp_path: Path) -> Iterator[Leader]:
    with closing(VaultLab(vault_server)) as lab:
        yield Leader(lab, tmp_path)


async def sign(provider: Provider) -> SignedLeaf | CaserverError:
    (result,) = await provider.sign_leaves([order()])
    return result


async def test_a_spent_secret_id_does_not_lock_the_role(leader: Leader, tmp_path: Path) -> None:
    await leader.initialize()
    role, file = Role.create(leader.lab.server, secret_id_num_uses=1), tmp_path / "secret"
    file.write_text(role.new_secret())
    provider = leader.provider(
        VaultAuthMethod("approle", role.mount, (("role_id", "ca"), ("secret_id_file_path", file.name)))
    )
    assert isinstance(await sign(provider), SignedLeaf)
    role.revoke_tokens()
    for _ in range(ATTEMPTS):
        leader.clock.step(A_WHILE)
        refused = await sign(provider)
        ((code, reason),) = (await provider.check_health(now())).problems
        assert isinstance(refused, ProviderRefused)
        assert (code, reason) == ("VaultTokenRejected", refused.detail)
        assert "set a valid secret_id" in reason
        assert file.read_text() not in reason
    file.write_text(role.new_secret())
    leader.clock.step(A_WHILE)
    assert isinstance(await sign(provider), SignedLeaf)


async def test_new_providers_do_not_repeat_a_refused_password(leader: Leader) -> None:
    """Each attempt to initialize or to clean up has a provider of its own."""
    server, mount = leader.lab.server, unique("userpass")
    server.ask("POST", f"sys/auth/{mount}", {"type": "userpass"})
    server.ask("PUT", f"sys/policies/acl/{mount}", {"policy": EVERYTHING})
    server.ask("POST", f"auth/{mount}/users/ca", {"password": "right", "token_policies": [mount]})
    wrong, right = (
        VaultAuthMethod("userpass", mount, (("password", Secret(each)), ("username", "ca")))
        for each in (WRONG, "right")
    )
    for _ in range(ATTEMPTS):
        leader.clock.step(A_WHILE)
        with pytest.raises(InvalidConfig, match="set a valid password"):
            await leader.provider(wrong).inspect()
        gc.collect()  # closes the session
    await leader.provider(right).inspect()


async def test_a_refused_secret_is_tried_again_when_vault_has_forgotten_the_failure(leader: Leader) -> None:
    role = Role.create(leader.lab.server)
    provider = leader.provider(role.login(WRONG))
    with pytest.raises(InvalidConfig):
        await provider.inspect()
    role.server.ask("POST", f"auth/{role.mount}/role/ca/custom-secret-id", {"secret_id": WRONG})
    leader.clock.step(timedelta(minutes=15))
    with pytest.raises(InvalidConfig, match="16 minutes"):
        await provider.inspect()
    leader.clock.step(timedelta(minutes=1))
    await provider.inspect()


async def test_a_lock_is_named_and_can_be_lifted(leader: Leader) -> None:
    role = Role.create(leader.lab.server)
    for _ in range(ATTEMPTS):
        role.server.call("POST", f"auth/{role.mount}/login", {"role_id": "ca", "secret_id": WRONG}, token="")
    provider = leader.provider(role.login())
    with pytest.raises(InvalidConfig, match="sys/locked-users/MOUNT_ACCESSOR/unlock/ALIAS"):
        await provider.inspect()
    accessor = role.server.ask("GET", f"sys/auth/{role.mount}")["accessor"]
    role.server.ask("POST", f"sys/locked-users/{accessor}/unlock/ca")
    leader.clock.step(A_WHILE)
    await provider.inspect()


async def test_a_missing_permission_causes_no_login(leader: Leader) -> None:
    """Every change reads sys/mounts, which the policy for operators' engines forbids."""
    await leader.initialize()
    policy = EVERYTHING + 'path "sys/mounts/*" { capabilities = ["deny"] }'
    role = Role.create(leader.lab.server, policy, secret_id_num_uses=2)
    provider = leader.provider(role.login())
    for _ in range(3):
        leader.clock.step(A_WHILE)
        await provider.inspect()
    assert len(role.server.ask("LIST", f"auth/{role.mount}/role/ca/secret-id")["keys"]) == 1


async def test_a_change_uses_the_policies_that_the_role_has_now(leader: Leader) -> None:
    """A token keeps the policies of its login."""
    role = Role.create(leader.lab.server, 'path "nothing" { capabilities = ["read"] }')
    provider = leader.provider(role.login())
    with pytest.raises(InvalidConfig, match="has no permission"):
        await provider.inspect()
    role.change(EVERYTHING)
    leader.clock.step(A_WHILE)
    await provider.inspect()


async def test_a_token_that_cannot_be_replaced_is_reported_before_it_expires(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server, secret_id_num_uses=1, token_max_ttl="1h")
    provider = leader.provider(role.login())
    assert (await provider.check_health(now())).problems == ()
    (accessor,) = (
        each
        for each in role.server.ask("LIST", "auth/token/accessors")["keys"]
        if role.server.call("POST", "auth/token/lookup-accessor", {"accessor": each})[1].get("data", {}).get("path")
        == f"auth/{role.mount}/login"
    )
    role.server.ask("POST", f"auth/{role.mount}/role/ca", {"token_ttl": "10m", "token_max_ttl": "10m"})
    role.server.ask("POST", "auth/token/renew-accessor", {"accessor": accessor})  # now it has ten minutes left
    for _ in range(ATTEMPTS):
        ((code, reason),) = (await provider.check_health(now())).problems
        assert code == "VaultTokenExpiring"
        assert "set a valid secret_id" in reason
    assert isinstance(await sign(provider), SignedLeaf)
    assert isinstance(await sign(leader.provider(role.login())), SignedLeaf)


async def test_a_revoked_token_is_not_taken_for_a_missing_permission(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING)
    provider = vault.provider(vault.configuration(token=Secret(token)))
    await provider.prepare(now=now(), epoch=1)
    vault.server.ask("POST", "auth/token/revoke", {"token": token})
    refused = await sign(provider)
    assert isinstance(refused, ProviderRefused)
    assert "expired or was revoked" in refused.detail
    assert "policy" not in refused.detail
