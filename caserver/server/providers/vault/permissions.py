"""Permissions of the Vault token: checked before anything is written.

A missing permission is reported as the policy line that grants it. The manual lists the same lines.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec import Struct

from caserver.errors import InvalidConfig, ProviderRefused
from caserver.remedies import outside
from caserver.server.providers.vault.naming import PREFIX
from caserver.server.providers.vault.session import LOOKUP_PATH, VaultSession

CHECK_PATH = "sys/capabilities-self"
_CAPABILITIES = {"get": "read", "list": "list", "post": "update", "delete": "delete"}
# Variable parts of a path, and their pattern in a policy.
_PATTERNS = (
    (re.compile(r"/issuer/[^/]+"), "/issuer/+"),
    (re.compile(r"/key/[^/]+"), "/key/+"),
    (re.compile(rf"/(roles|sign)/{PREFIX}[^/]*"), rf"/\1/{PREFIX}*"),
)


class LacksPermission(InvalidConfig):
    """The token lacks a permission. The text has the policy line that grants it."""


class Permission(Struct, frozen=True):
    """Capabilities for one path of a namespace."""

    namespace: str
    path: str
    capabilities: tuple[str, ...]

    @property
    def policy_line(self) -> str:
        """The line of a Vault policy that grants this permission."""
        path = self.path
        for pattern, written in _PATTERNS:
            path = pattern.sub(written, path)
        wanted = ", ".join(f'"{each}"' for each in self.capabilities)
        return f'path "{path}" {{ capabilities = [{wanted}] }}'


def policy_line(method: str, path: str) -> str:
    """Return the policy line that allows one request."""
    return Permission("", path, (_CAPABILITIES[method],)).policy_line


def for_token(namespace: str, *, renewable: bool) -> list[Permission]:
    """Return the permissions for looking up and renewing the token."""
    needed = [Permission(namespace, "auth/token/lookup-self", ("read",))]
    if renewable:
        needed.append(Permission(namespace, "auth/token/renew-self", ("update",)))
    return needed


def for_root(namespace: str, path: str, *, mount: bool, generate: bool) -> list[Permission]:
    """Return the permissions at ``RootPKIPath``; ``mount`` and ``generate`` if engine or root do not exist yet."""
    needed = [
        Permission(namespace, f"{path}/issuer/default/sign-intermediate", ("update",)),
        Permission(namespace, f"{path}/intermediate/cross-sign", ("update",)),
    ]
    if mount:
        needed.append(Permission(namespace, f"sys/mounts/{path}", ("read", "update")))
    if generate:
        needed.append(Permission(namespace, f"{path}/root/generate/internal", ("update",)))
    return needed


def for_intermediate(namespace: str, path: str, role: str, *, mount: bool) -> list[Permission]:
    """Return the permissions at ``IntermediatePKIPath``; ``mount`` if caserver mounts and unmounts the engine."""
    needed = [
        Permission(namespace, f"{path}/roles/{role}", ("update",)),
        Permission(namespace, f"{path}/intermediate/generate/internal", ("update",)),
        Permission(namespace, f"{path}/intermediate/generate/existing", ("update",)),
        Permission(namespace, f"{path}/intermediate/set-signed", ("update",)),
        for_leaves(namespace, path, "default", role),
        Permission(namespace, f"{path}/config/issuers", ("update",)),
        *for_cleanup(namespace, path),
    ]
    if mount:
        needed.append(Permission(namespace, f"sys/mounts/{path}", ("read", "update", "delete")))
    return needed


def for_leaves(namespace: str, path: str, issuer_id: str, role: str) -> Permission:
    """Return the permission for signing leaves."""
    return Permission(namespace, f"{path}/issuer/{issuer_id}/sign/{role}", ("update",))


def for_cleanup(namespace: str, path: str) -> list[Permission]:
    """Return the permissions for deleting an issuer and its key."""
    return [
        Permission(namespace, f"{path}/keys", ("list",)),
        Permission(namespace, f"{path}/issuer/default", ("delete",)),
        Permission(namespace, f"{path}/key/default", ("delete",)),
    ]


async def require(session: VaultSession, needed: Sequence[Permission]) -> None:
    """Check the permissions of the token; InvalidConfig with a policy line for each missing one."""
    if missing := await find_missing(session, needed):
        raise LacksPermission.like(refusal(session, missing))


async def find_missing(session: VaultSession, needed: Sequence[Permission]) -> list[Permission]:
    """Return the permissions that the token lacks; only that for ``CHECK_PATH`` if it may not even ask."""
    missing = await _all_missing(session, needed)
    if missing and await session.try_log_in():
        missing = await _all_missing(session, needed)
    return missing


def refusal(session: VaultSession, missing: Sequence[Permission]) -> ProviderRefused:
    """Return the error whose remedy has a policy line for each permission."""
    subject = "Token:" if session.source.is_shared else f"{session.source.key}: {session.source.name}"
    lines = [
        permission.policy_line + (f"  # in namespace {permission.namespace}" if permission.namespace else "")
        for permission in missing
    ]
    remedy = outside("\n".join(["add these lines to the policy of the Vault token:", *lines]))
    return ProviderRefused(f"{subject} lacks permissions").with_remedy(remedy)


async def _all_missing(session: VaultSession, needed: Sequence[Permission]) -> list[Permission]:
    missing: list[Permission] = []
    for namespace in dict.fromkeys(each.namespace for each in needed):
        missing += await _missing(session, namespace, [each for each in needed if each.namespace == namespace])
    return missing


async def _missing(session: VaultSession, namespace: str, needed: Sequence[Permission]) -> list[Permission]:
    answer = await session.call("post", CHECK_PATH, {"paths": [each.path for each in needed]}, namespace=namespace)
    if answer.denied:
        return [Permission(namespace, CHECK_PATH, ("update",))]
    if not answer.ok:
        raise InvalidConfig(f"Vault at {session.endpoint.address} refused POST {CHECK_PATH}: {answer.reason}")
    return [each for each in needed if not _is_granted(each, answer.data.get(each.path))]


def _is_granted(needed: Permission, held: object) -> bool:
    return isinstance(held, list) and ("root" in held or set(needed.capabilities) <= set(held))


async def check_token(session: VaultSession) -> None:
    """Check that the server accepts the token; otherwise InvalidConfig."""
    try:
        await session.require_unwrapped()
        answer = await session.look_up_token()
    except ProviderRefused as exc:
        raise InvalidConfig.like(exc) from exc
    if not answer.ok:
        problem = f"{session.source.name} was refused by {session.endpoint.address}: {answer.reason}"
        remedy = outside(f"set a valid token whose policy contains {policy_line('get', LOOKUP_PATH)}")
        raise InvalidConfig(f"{session.source.key}: {problem}").with_remedy(remedy)
