"""The remedies of Vault's faults work when they are followed, with Vault's own command line."""

from __future__ import annotations

import re
import shlex
import subprocess

import pytest

from caserver.common.text.fields import Secret
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.state.stored.model import HOUR, Effective
from tests.testkit.programs.openbao import binary, unique
from tests.testkit.programs.vault import listed, now, path_of
from tests.testkit.programs.vault_health import EVERYTHING, bound, codes
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.slow


def follow(vault, fault):
    """Type the command of Vault in the remedy of a fault, and return its output."""
    (line,) = re.findall(r"`vault ([^`]+)`", str(fault.remedy))
    environ = {
        "VAULT_ADDR": vault.server.address,
        "VAULT_TOKEN": vault.server.token,
        "HOME": str(vault.server.directory),
    }
    return subprocess.check_output([binary(), *shlex.split(line)], env=environ, text=True, timeout=HANG_LIMIT)


async def test_the_command_for_a_limited_token_creates_one_that_lasts_and_signs(vault, tmp_path):
    (file := tmp_path / "token").write_text(vault.server.restricted_token(EVERYTHING, explicit_max_ttl="1h"))
    vault.local = VaultLocal(file_dir=tmp_path)
    provider = await bound(vault, vault.configuration(), token=None, token_file="token")
    (fault,) = (await provider.check_health(now())).warnings

    assert str(fault.remedy).endswith(f"then write a new token of Vault into {file}")
    file.write_text(re.search(r"(?m)^token +(\S+)", follow(vault, fault))[1])

    health = await provider.check_health(now())
    assert (health.problems, health.warnings, (await provider.inspect()).warnings) == ((), (), ())


async def test_the_policy_line_for_a_forbidden_renewal_ends_the_fault_at_once(vault):
    name, lookup = unique("policy"), 'path "auth/token/lookup-self" { capabilities = ["read"] }\n'
    configuration = vault.configuration()
    policy = lookup + "".join(EVERYTHING.replace("*", f"{path}/*") for path in path_of(configuration))
    vault.server.ask("PUT", f"sys/policies/acl/{name}", {"policy": policy})
    token = {"policies": [name], "no_default_policy": True, "period": "72h", "id": unique("token")}
    vault.server.ask("POST", "auth/token/create-orphan", token)
    provider = await bound(vault, configuration, token=Secret(token["id"]))
    (fault,) = (await provider.check_health(now())).problems

    line = re.search(r'path "[^}]+}', fault.remedy.steps[0].text)[0]
    vault.server.ask("PUT", f"sys/policies/acl/{name}", {"policy": policy + line})

    assert (fault.code, codes(await provider.check_health(now()))) == ("VaultTokenExpiring", [])


@pytest.mark.parametrize("is_deleted", [False, True], ids=["another default", "no default"])
async def test_the_command_for_a_wrong_default_restores_it(vault, is_deleted):
    provider = await bound(vault, configuration := vault.configuration())
    root, _ = path_of(configuration)
    body = {"common_name": "another", "key_type": "ec", "ttl": "9000h"}
    issuer = vault.server.ask("POST", f"{root}/root/generate/internal", body)["issuer_id"]
    vault.server.ask("POST", f"{root}/config/issuers", {"default": issuer})
    if is_deleted:
        vault.server.ask("DELETE", f"{root}/issuer/{issuer}")
    (fault,) = (await provider.check_health(now())).problems

    follow(vault, fault)

    assert "force" not in fault.text.lower()
    assert codes(await provider.check_health(now())) == []


@pytest.mark.parametrize(("hours", "command"), [(9000, "roots renew-intermediate"), (90000, "rotate")])
async def test_an_intermediate_is_only_renewed_if_its_root_outlives_it(vault, hours, command):
    prepared = await vault.provider(configuration := vault.configuration()).prepare(now=now(), epoch=1)
    longer = CAConfiguration("vault", {}, Effective(leaf_ttl=hours * HOUR), settings=configuration.settings)

    (fault,) = (await vault.provider(longer, listed(prepared)).check_health(now())).problems

    assert fault.command == f"caserver {command}"
