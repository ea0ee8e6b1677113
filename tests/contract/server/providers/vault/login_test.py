"""Refused logins and tokens of the Vault provider on a real server, which locks a user after five failed logins."""

from __future__ import annotations

import asyncio
import gc
import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from caserver.common.environment import SystemEntropy
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused
from caserver.server.providers.ports import Provider, SignedLeaf
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultAuthMethod, VaultLocal
from caserver.server.state.stored.model import CARoot
from tests.testkit.judges.faults import texts
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import THREADS, VaultLab, listed, now, order, with_vault
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.programs.vault_proxy import proxy
from tests.testkit.rigs.in_process import SteppedClock
from tests.testkit.rigs.nodes import CLUSTER_ID, TRUST_DOMAIN

pytestmark = [both_programs, pytest.mark.slow]

EVERYTHING = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }\n'
NOTHING = 'path "nothing" { capabilities = ["read"] }'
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
        self._factory = VaultFactory(
            local, clock=self.clock, entropy=SystemEntropy(), workers=lab.workers, pool_size=THREADS
        )

    async def initialize(self) -> None:
        self._root = listed(await self.lab.provider(self._configuration).prepare(now=now(), epoch=1))

    def provider(self, login: VaultAuthMethod, **changes: object) -> Provider:
        configuration = with_vault(self._configuration, token=None, auth_method=login, **changes)
        return self._factory.build(
            configuration, trust_domain=TRUST_DOMAIN, cluster_id=CLUSTER_ID, root=self._root, signing_key=None
        )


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

    def secrets_left(self) -> int:
        _, answer = self.server.call("LIST", f"auth/{self.mount}/role/ca/secret-id")
        return len(answer.get("data", {}).get("keys", ()))

    def revoke_tokens(self) -> None:
        self.server.ask("PUT", f"sys/leases/revoke-prefix/auth/{self.mount}", {"sync": True})


@dataclass
class Logins:
    """Rule for a proxy: counts logins, and answers them with ``status`` unless that is 0."""

    status: int = 0
    count: int = 0

    def __call__(self, path: str, body: bytes) -> bytes | int:
        if not path.endswith("/login"):
            return body
        self.count += 1
        return self.status or body


@pytest.fixture
def leader(vault_server: Server, tmp_path: Path) -> Iterator[Leader]:
    with closing(VaultLab(vault_server)) as lab:
        yield Leader(lab, tmp_path)


async def sign(provider: Provider) -> SignedLeaf | CaserverError:
    (result,) = await provider.sign_leaves([order()])
    return result


async def refusal(provider: Provider) -> str:
    with pytest.raises(InvalidConfig) as caught:
        await provider.inspect()
    return caught.value.detail


async def wait_as_told(leader: Leader, new: Provider, refused: Provider) -> None:
    """Let the time pass that ``new`` is told to wait. Meanwhile both go on trying, ``refused`` always first."""
    turn = datetime.fromisoformat(re.findall(r"was not tried yet: try again at (\S+Z)", await refusal(new))[0])
    while (left := turn - leader.clock.now()) > timedelta():
        if left > timedelta(seconds=2):
            assert "was not tried yet" in await refusal(new)
        leader.clock.step(min(left, max(left / 2, timedelta(seconds=3))))
        assert "set a valid secret_id" in await refusal(refused)


@pytest.mark.parametrize("pauses", [(6,), (6, 20), (6, 61, 1)])
async def test_a_new_secret_does_not_wait_for_the_repetitions_of_a_refused_one(
    leader: Leader, pauses: tuple[int, ...]
) -> None:
    role = Role.create(leader.lab.server)
    refused = leader.provider(role.login(WRONG))
    for seconds in pauses:
        await refusal(refused)
        leader.clock.step(timedelta(seconds=seconds))
    await refusal(refused)
    await leader.provider(role.login()).inspect()


@pytest.mark.parametrize("wrong", [1, 2, 3, 4])
async def test_a_new_secret_gets_the_next_login_at_the_announced_time(leader: Leader, wrong: int) -> None:
    role, logins = Role.create(leader.lab.server), Logins()
    with proxy(role.server, logins) as address:
        for number in range(wrong):
            leader.clock.step(timedelta(minutes=1))
            await refusal(refused := leader.provider(role.login(f"{WRONG}{number}"), address=address))
        new = leader.provider(role.login(), address=address)
        await wait_as_told(leader, new, refused)
        assert logins.count == wrong
        await new.inspect()


async def test_a_changed_file_gets_the_next_login(leader: Leader, tmp_path: Path) -> None:
    role, file = Role.create(leader.lab.server), tmp_path / "secret"
    file.write_text(WRONG)
    provider = leader.provider(
        VaultAuthMethod("approle", role.mount, (("role_id", "ca"), ("secret_id_file_path", file.name)))
    )
    for _ in range(2):
        await refusal(provider)
        leader.clock.step(timedelta(seconds=5))
    file.write_text(role.new_secret())
    await provider.inspect()


async def test_wrong_secrets_and_a_spent_one_in_use_do_not_lock_the_role(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server, secret_id_num_uses=1)
    provider = leader.provider(role.login())
    assert isinstance(await sign(provider), SignedLeaf)
    for number in range(ATTEMPTS):
        leader.clock.step(timedelta(minutes=1))
        await refusal(leader.provider(role.login(f"{WRONG}{number}")))
    role.revoke_tokens()
    assert isinstance(await sign(provider), ProviderRefused)
    login = {"role_id": "ca", "secret_id": role.new_secret()}
    assert role.server.call("POST", f"auth/{role.mount}/login", login, token="")[0] == 200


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
        ((code, reason),) = texts((await provider.check_health(now())).problems).items()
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


async def test_a_refused_secret_is_tried_twice_more_until_vault_has_forgotten_the_failures(leader: Leader) -> None:
    role, logins = Role.create(leader.lab.server), Logins()
    with proxy(role.server, logins) as address:
        provider = leader.provider(role.login(WRONG), address=address)
        for seconds, count in ((0, 1), (6, 2), (30, 2), (30, 3), (15 * 60, 3)):
            leader.clock.step(timedelta(seconds=seconds))
            with pytest.raises(InvalidConfig, match="set a valid secret_id"):
                await provider.inspect()
            assert logins.count == count
        role.server.ask("POST", f"auth/{role.mount}/role/ca/custom-secret-id", {"secret_id": WRONG})
        leader.clock.step(timedelta(minutes=1))
        await provider.inspect()


@pytest.mark.parametrize("status", [404, 412, 429, 500])
async def test_a_login_that_fails_at_a_proxy_is_repeated_after_a_short_pause(leader: Leader, status: int) -> None:
    await leader.initialize()
    role, logins = Role.create(leader.lab.server), Logins(status)
    with proxy(role.server, logins) as address:
        provider = leader.provider(role.login(), address=address)
        for count in range(1, ATTEMPTS):
            errors = await provider.sign_leaves([order()] * 20)
            assert len({repr(each) for each in errors}) == 1
            assert logins.count == count
            leader.clock.step(timedelta(seconds=5))
        logins.status = 0
        assert isinstance(await sign(provider), SignedLeaf)


async def test_a_corrected_role_works_after_a_short_pause(leader: Leader) -> None:
    role = Role.create(leader.lab.server, secret_id_bound_cidrs=["192.0.2.0/24"])
    provider = leader.provider(role.login())
    for _ in range(ATTEMPTS):
        with pytest.raises(InvalidConfig, match="its role in Vault"):
            await provider.inspect()
        leader.clock.step(timedelta(seconds=5))
    role.change(EVERYTHING, secret_id_bound_cidrs=["127.0.0.0/8"])
    await provider.inspect()


async def test_plans_for_a_secret_that_is_being_typed_do_not_lock_the_role(leader: Leader) -> None:
    role = Role.create(leader.lab.server)
    secret = role.new_secret()
    for typed in range(1, len(secret), ATTEMPTS):
        plans = (leader.provider(role.login(secret[:typed] + "x" * more)).inspect() for more in range(ATTEMPTS))
        assert {type(each) for each in await asyncio.gather(*plans, return_exceptions=True)} == {InvalidConfig}
        leader.clock.step(timedelta(seconds=5))
    with pytest.raises(InvalidConfig, match="this secret_id was not tried yet"):
        await leader.provider(role.login(secret)).inspect()
    leader.clock.step(timedelta(minutes=1))
    await leader.provider(role.login(secret)).inspect()


async def test_wrong_secrets_do_not_stop_the_one_in_use(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server)
    provider = leader.provider(role.login())
    assert isinstance(await sign(provider), SignedLeaf)
    for number in range(ATTEMPTS):
        leader.clock.step(timedelta(minutes=1))
        with pytest.raises(InvalidConfig):
            await leader.provider(role.login(f"{WRONG}{number}")).inspect()
    role.revoke_tokens()
    assert isinstance(await sign(provider), SignedLeaf)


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
    assert role.secrets_left() == 1


async def test_a_fault_of_the_configuration_causes_no_login(leader: Leader) -> None:
    role = Role.create(leader.lab.server, secret_id_num_uses=2)
    provider = leader.provider(role.login(), root_pki_path="cubbyhole")
    for _ in range(2):
        leader.clock.step(A_WHILE)
        with pytest.raises(InvalidConfig, match="not a PKI engine"):
            await provider.inspect()
    assert role.secrets_left() == 1


async def test_a_failed_login_does_not_hide_a_missing_permission(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server, 'path "*" { capabilities = ["read", "list"] }')
    logins = Logins()
    with proxy(role.server, logins) as address:
        provider = leader.provider(role.login(), address=address)
        for logins.status in (0, 500):
            leader.clock.step(A_WHILE)
            with pytest.raises(InvalidConfig, match="lacks permissions"):
                await provider.inspect()
    assert logins.count == 2


async def test_leaves_use_the_policies_that_the_role_has_now(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server, NOTHING, token_period="1h")
    provider = leader.provider(role.login())
    assert isinstance(await sign(provider), ProviderRefused)
    role.change(EVERYTHING)
    leader.clock.step(A_WHILE)
    assert isinstance(await sign(provider), SignedLeaf)


async def test_a_valid_token_stays_if_the_login_is_refused(leader: Leader) -> None:
    await leader.initialize()
    role = Role.create(leader.lab.server, NOTHING, secret_id_num_uses=1)
    provider = leader.provider(role.login())
    for _ in range(2):
        leader.clock.step(A_WHILE)
        assert "add this line to the policy of the Vault token" in str(await sign(provider))
    (policy,) = role.server.ask("GET", f"auth/{role.mount}/role/ca")["token_policies"]
    role.server.ask("PUT", f"sys/policies/acl/{policy}", {"policy": EVERYTHING})
    assert isinstance(await sign(provider), SignedLeaf)


async def test_a_change_uses_the_policies_that_the_role_has_now(leader: Leader) -> None:
    """A token keeps the policies of its login."""
    role = Role.create(leader.lab.server, NOTHING)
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
        ((code, reason),) = texts((await provider.check_health(now())).problems).items()
        assert code == "VaultTokenExpiring"
        assert "set a valid secret_id" in reason
    assert isinstance(await sign(provider), SignedLeaf)
    leader.clock.step(A_WHILE)
    assert isinstance(await sign(leader.provider(role.login())), SignedLeaf)


async def test_a_revoked_token_is_not_taken_for_a_missing_permission(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING)
    provider = vault.provider(vault.configuration(token=Secret(token)))
    await provider.prepare(now=now(), epoch=1)
    vault.server.ask("POST", "auth/token/revoke", {"token": token})
    refused = await sign(provider)
    assert isinstance(refused, ProviderRefused)
    assert "expired or was revoked" in refused.detail
    assert "capabilities" not in refused.detail
    assert str(refused.remedy).startswith("save a new token")
