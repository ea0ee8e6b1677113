"""Trials of a leader and a follower on a real server: each fault is named, and its remedy repairs it."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest

from caserver.server.authority.upkeep.provider_health import Ability
from caserver.server.operations.ca import IssuedLeaf, RenewIntermediate, SignLeaves
from tests.testkit.judges.faults import degraded
from tests.testkit.programs.vault import VaultLab
from tests.testkit.programs.vault_access import EVERYTHING, Access
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.nodes import csr_for
from tests.testkit.rigs.vault_pair import vault_pair

pytestmark = [both_programs, pytest.mark.slow]

ABLE = Ability((), "")
READING = 'path "*" { capabilities = ["read"] }\n'
LEAF = SignLeaves((csr_for("web"),))


@pytest.fixture
def access(vault: VaultLab) -> Access:
    return Access(vault.server)


@pytest.fixture
def files(access: Access, tmp_path: Path) -> list[Path]:
    """The token files of the leader and the follower."""
    paths = [tmp_path / node / "token" for node in ("n1", "n2")]
    for path in paths:
        path.parent.mkdir()
        path.write_text(access.token())
    return paths


async def test_the_printed_line_repairs_a_policy_and_trials_store_nothing(vault, access, tmp_path):
    names = {"LeafDNSNames": "{service}.mesh.test", "LeafCommonName": "{service}.mesh.test"}
    async with vault_pair(vault, tmp_path, Token=access.token(), **names) as (leader, follower):
        access.allow(READING)
        line = (await leader.reasons())["SigningFails"].splitlines()[-1]
        assert (await follower.reasons())["CannotSignAsLeader"].endswith(line)
        assert degraded(leader.server.authority) == degraded(follower.server.authority) == {}
        access.allow(READING + line)
        ((code, reason),) = (await leader.reasons()).items()
        assert (code, "sign-intermediate" in reason) == ("VaultCannotRenew", True)
        access.allow("\n".join([READING, line, *reason.splitlines()[1:]]))
        await leader.execute(RenewIntermediate())
        assert await leader.tried() == await follower.tried() == ABLE
        path = dict(leader.log.state.active_root.backend)["path"]
        assert vault.server.call("LIST", f"{path}/certs")[0] == 404


async def test_a_new_intermediate_repairs_a_changed_or_deleted_role(vault, access, tmp_path):
    async with vault_pair(vault, tmp_path, Token=access.token()) as (leader, _):
        for change in (None, {"allowed_uri_sans": []}, {"client_flag": False}, {"key_type": "rsa"}):
            role = "{path}/roles/{role}".format_map(dict(leader.log.state.active_root.backend))
            body = change and {**vault.server.ask("GET", role), **change}
            vault.server.ask("POST" if change else "DELETE", role, body)
            reason = (await leader.reasons())["SigningFails"]
            assert role in reason
            assert "caserver roots renew-intermediate" in reason
            await leader.execute(RenewIntermediate())
            assert await leader.tried() == ABLE


async def test_a_policy_that_allows_only_signing_fails_no_trial(vault, access, tmp_path):
    async with vault_pair(vault, tmp_path, Token=access.token()) as (leader, follower):
        access.allow(EVERYTHING + 'path "sys/capabilities-self" { capabilities = ["deny"] }')
        ability = await follower.tried()
        assert (ability.faults, 'path "sys/capabilities-self"' in ability.unchecked) == ((), True)
        access.allow(EVERYTHING + 'path "auth/token/lookup-self" { capabilities = ["deny"] }')
        assert "SigningFails" not in await leader.reasons()


async def test_a_follower_names_its_own_token_file(vault, access, files, tmp_path):
    file = files[1]
    async with vault_pair(vault, tmp_path, TokenFile="token") as (leader, follower):
        assert await follower.tried() == ABLE
        assert "last_renewal" in access.facts(file.read_text())
        vault.server.ask("POST", "auth/token/revoke", {"token": file.read_text()})
        reason = (await follower.reasons())["CannotSignAsLeader"]
        assert reason.startswith("n2 could not sign if it became the leader")
        assert f"{file} has expired or was revoked" in reason
        assert f"; write a new token of Vault into {file};" in reason
        assert file.read_text() not in reason

        file.write_text(access.wrapped_token())
        assert "vault unwrap" in (await follower.reasons())["CannotSignAsLeader"]
        _, unwrapped = vault.server.call("POST", "sys/wrapping/unwrap", {}, token=file.read_text())
        file.write_text(unwrapped["auth"]["client_token"])
        assert "CannotSignAsLeader" not in await follower.reasons()
        file.unlink()
        assert f"cannot read {file}" in (await follower.reasons())["CannotSignAsLeader"]
        file.write_text(access.token())
        assert await leader.tried() == await follower.tried() == ABLE


async def test_a_token_with_a_parent_is_named_until_the_file_has_a_lasting_one(vault, access, files, tmp_path):
    for file in files:
        file.write_text(access.token(no_parent=False, period="700h"))
    async with vault_pair(vault, tmp_path, TokenFile="token") as members:
        for member, file in zip(members, files, strict=True):
            reason = (await member.reasons())["VaultTokenLimited"]  # its reader adds the name of the server
            assert reason.startswith(f"the Vault token in TokenFile {file} was created without -orphan")
            assert degraded(member.server.authority) == {}
            file.write_text(access.token())
            assert await member.tried() == ABLE


async def test_trials_and_health_checks_do_not_use_up_a_token(vault, access, tmp_path):
    token = access.token(num_uses=500)
    async with vault_pair(vault, tmp_path, Token=token) as (leader, follower):
        assert "(num_uses)" in (await leader.reasons())["VaultTokenLimited"]
        await follower.tried()
        uses = access.facts(token)["num_uses"]
        for member in (leader, follower):
            assert "would use up the Vault token" in (await member.tried()).unchecked
        assert access.facts(token)["num_uses"] == uses
        vault.server.ask("POST", "auth/token/revoke", {"token": token})
        await leader.execute(LEAF)
        assert (await leader.reasons()).keys() >= {"SigningFails", "VaultTokenRejected"}


async def test_trials_do_not_use_up_a_secret_id(vault, access, tmp_path):
    async with vault_pair(vault, tmp_path, AuthMethod=access.approle(secret_id_num_uses=10)) as (leader, follower):
        assert await leader.tried() == ABLE
        logins = access.logins()
        assert "may use up the secret_id" in (await follower.tried()).unchecked
        access.allow(READING)
        for _ in range(7):
            assert "SigningFails" in await leader.reasons()
        assert access.logins() == logins


async def test_a_follower_logs_in_once_and_leads_with_that_token(vault, access, tmp_path):
    async with vault_pair(vault, tmp_path, AuthMethod=access.approle(with_secret=False)) as (leader, follower):
        assert await leader.tried() == await follower.tried() == ABLE
        logins = access.logins()
        follower.log.become_leader()
        assert await leader.tried() == await follower.tried() == ABLE
        assert isinstance((await follower.execute(LEAF)).results[0], IssuedLeaf)
        assert access.logins() == logins


@pytest.mark.parametrize("has_default_policy", [True, False])
async def test_failing_trials_log_in_less_and_less_often(vault, access, tmp_path, has_default_policy):
    login = access.approle(with_secret=False, token_no_default_policy=not has_default_policy)
    async with vault_pair(vault, tmp_path, AuthMethod=login) as (leader, follower):
        assert await leader.tried() == ABLE
        logins = access.logins()
        leader.log.step_down()
        access.allow('path "nothing" { capabilities = ["read"] }')
        for _ in range(20):
            assert "policy" in (await follower.reasons())["CannotSignAsLeader"]
            follower.clock.step(timedelta(seconds=4))
        assert access.logins() <= logins + 9  # without the backoff, each round would add one
        access.allow(EVERYTHING)
        assert await follower.tried() == ABLE


async def test_with_a_limited_token_a_refused_leaf_is_a_fault_until_a_leaf_is_signed(vault, access, tmp_path):
    async with vault_pair(vault, tmp_path, Token=access.token(num_uses=500)) as (leader, _):
        await leader.tried()
        access.allow(READING)
        assert not isinstance((await leader.execute(LEAF)).results[0], IssuedLeaf)
        reason = (await leader.reasons())["SigningFails"]

        access.allow(READING + "\n" + re.search(r'path "[^}]+}', reason)[0])
        assert "SigningFails" in await leader.reasons(), "a further trial would cost a further use"
        assert isinstance((await leader.execute(LEAF)).results[0], IssuedLeaf)
        assert "SigningFails" not in await leader.reasons()


async def test_the_forecast_names_the_file_of_a_token_that_must_be_replaced(vault, access, files, tmp_path):
    files[0].write_text(access.token(period="1h"))
    async with vault_pair(vault, tmp_path, TokenFile="token") as (leader, _):
        await leader.tried()
        vault.server.ask("POST", "auth/token/revoke", {"token": files[0].read_text()})
        await leader.tried()

        assert f"Write a new token into {files[0]} on the leader" in [
            found.action for found in leader.server.authority.expiries
        ]
