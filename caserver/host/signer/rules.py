"""Rules from namespace and service account to service. An account without a rule gets nothing.

Two accounts get the same service only if one ``service`` block lists both.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import pairwise

from msgspec import Struct

from caserver.common.text.fields import Fault, Fields
from caserver.errors import InvalidRequest
from caserver.pki.spiffe import check_service_name

NAMESPACE = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"
OBJECT_NAME = re.compile(rf"{NAMESPACE}/[a-z0-9](?:[-a-z0-9.]{{0,251}}[a-z0-9])?")
_LONGEST_ACCOUNT = "a" * 253


class NoService(Exception):
    """The rules give an account no service."""


class Rules(Struct, frozen=True):
    """The services of all accounts."""

    accounts: Mapping[str, str]  # NAMESPACE/ACCOUNT -> service
    prefixes: Mapping[str, str]  # namespace -> beginning of the services of its other accounts

    def service_of(self, namespace: str, account: str) -> str:
        """Return the service of an account, or NoService with the remedy."""
        name = f"{namespace}/{account}"
        if name in self.accounts:
            return self.accounts[name]
        if namespace not in self.prefixes:
            raise NoService(
                f'no rule gives {name} a service; add to the signer: service "NAME" {{ accounts = ["{name}"] }}'
            )
        service = self.prefixes[namespace] + account
        if service in self.accounts.values():
            raise NoService(f'the service {service} belongs to other accounts; to share it, add "{name}" to its block')
        return service


def read_rules(top: Fields) -> Rules:
    """Read the blocks ``service`` and ``namespace``; their faults count for ``top``."""
    return Rules(_accounts(top), _prefixes(top))


def _accounts(top: Fields) -> dict[str, str]:
    accounts = dict[str, str]()
    for service, fields in blocks(top, "service", 'accounts = ["NAMESPACE/ACCOUNT"]'):
        check_service(fields, "accounts", service)
        if not (listed := fields.texts("accounts")):
            fields.fault("accounts", "missing", 'add accounts = ["NAMESPACE/ACCOUNT"]')
        for each in listed:
            if not OBJECT_NAME.fullmatch(each):
                fields.fault("accounts", f'"{each}" is not a service account', 'write it as "NAMESPACE/ACCOUNT"')
            elif accounts.setdefault(each, service) != service:
                fields.fault("accounts", f"{each} also has the service {accounts[each]}", "give each pod one service")
    return accounts


def _prefixes(top: Fields) -> dict[str, str]:
    prefixes = dict[str, str]()
    for namespace, fields in blocks(top, "namespace", 'prefix = "NAMESPACE-"'):
        if not re.fullmatch(NAMESPACE, namespace):
            fields.fault("prefix", f'"{namespace}" is not a namespace', "name one namespace, without a pattern")
        if not fields.has("prefix"):
            fields.fault(
                "prefix", "missing", f'add prefix = "{namespace}-", which comes before the name of each account'
            )
        else:
            prefixes[namespace] = fields.text("prefix") or ""
            check_service(fields, "prefix", prefixes[namespace] + _LONGEST_ACCOUNT)
    # In this order, a prefix of any later one is also a prefix of the next one.
    for one, other in pairwise(sorted(prefixes, key=prefixes.__getitem__)):
        if prefixes[other].startswith(prefixes[one]):
            problem = f'"{prefixes[other]}" begins with "{prefixes[one]}" of {one}, so both could get the same service'
            top.faults.append(Fault(f"namespace.{other}.prefix", problem, "use prefixes that differ before their ends"))
    return prefixes


def blocks(top: Fields, kind: str, example: str) -> Iterator[tuple[str, Fields]]:
    """Yield the name and a reader of each block of a kind; their faults count for ``top``."""
    for name, body in top.mapping(kind).items():
        if not isinstance(body, Mapping):
            top.faults.append(Fault(f"{kind}.{name}", "expected an object", f'write {kind} "NAME" {{ {example} }}'))
            continue
        fields = Fields(body, where=f"{kind}.{name}", exact=True)
        yield name, fields
        fields.finish()
        top.faults += fields.faults


def check_service(fields: Fields, key: str, service: str) -> None:
    """Add a fault of ``key`` if a service cannot have this name."""
    try:
        check_service_name(service)
    except InvalidRequest as exc:
        fields.fault(key, "the service has a slash in its name" if "/" in service else exc.detail)
