"""Binds a provider to a real Vault server, and waits for the codes of its health."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from caserver.common.text.fields import Secret
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Health, Provider
from caserver.server.providers.vault.settings import VaultAuthMethod
from tests.testkit.judges.faults import texts
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import VaultLab, listed, now, with_vault

EVERYTHING = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }\n'
WITHIN = 30.0  # seconds; tokens of a few seconds are waited for


async def bound(vault: VaultLab, configuration: CAConfiguration, **token: object) -> Provider:
    """Return the provider in use; only ``prepare`` uses the root token."""
    prepared = await vault.provider(configuration).prepare(now=now(), epoch=1)
    return vault.provider(with_vault(configuration, **token), listed(prepared))


async def until(provider: Provider, wanted: Callable[[Health], bool]) -> Health:
    """Check the health until ``wanted`` accepts it."""
    async with asyncio.timeout(WITHIN):
        while True:  # the server has its own clock
            health = await provider.check_health(now())
            if wanted(health):
                return health
            await asyncio.sleep(0.05)


def codes(health: Health) -> list[str]:
    return list(texts(health.problems))


def approle(server: Server, **options: object) -> VaultAuthMethod:
    """Create an auth method whose tokens have all permissions."""
    mount, policy = unique("approle"), unique("everything")
    server.ask("POST", f"sys/auth/{mount}", {"type": "approle"})
    server.ask("PUT", f"sys/policies/acl/{policy}", {"policy": EVERYTHING})
    path = f"auth/{mount}/role/ca"
    server.ask("POST", path, {"token_policies": [policy], **options})
    role_id = server.ask("GET", f"{path}/role-id")["role_id"]
    secret_id = server.ask("POST", f"{path}/secret-id", {})["secret_id"]
    return VaultAuthMethod("approle", mount, (("role_id", role_id), ("secret_id", Secret(secret_id))))
