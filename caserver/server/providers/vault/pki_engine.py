"""API of a PKI secrets engine in Vault.

Only this module knows the paths and parameters of the API. A refused request raises ProviderRefused with the path and the reason;
if a permission is missing, with the policy line that grants it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from http import HTTPStatus
from ipaddress import ip_address
from itertools import accumulate
from typing import Any, assert_never

import structlog
from msgspec import Struct

from caserver.common.text.times import format_time
from caserver.errors import ProviderRefused
from caserver.remedies import outside
from caserver.server.providers.ports import SigningOrder
from caserver.server.providers.vault.answers import MOUNTS_PATH, Answer
from caserver.server.providers.vault.permissions import policy_line
from caserver.server.providers.vault.session import DEADLINE, VaultSession
from caserver.server.providers.vault.settings import VaultConfiguration

DEFAULT_MAX_TTL = 768 * 3600  # seconds; the max_lease_ttl of a Vault server, unless its settings have another
_SLOW_DEADLINE = 30.0  # seconds for requests that can generate an RSA key
_CA_BACKDATED = 300  # seconds; no leaf may start before its issuer
_LEAF_BACKDATED = 60  # seconds, for differences between clocks
_DEFAULT_BACKDATED = "0s"  # means 30 s, which Vault allows even before the start of the issuer
_FOREVER = "876000h"
_ROLE_TTL_MAX = "8761h"  # each request contains the expiry of its leaf
_NAME_IN_USE = "name already in use"  # in an error of Vault
_BEFORE_ISSUER = "notbefore before signer"  # in an error of Vault 1.21 and later
_OUTSIDE_ROLE = re.compile("not allowed by this role|IP Subject Alternative Names are not allowed")

_log = structlog.get_logger("caserver.providers.vault.pki_engine")


class Presence(Enum):
    """Result of looking at a mount path."""

    MOUNTED = auto()
    FREE = auto()
    HIDDEN = auto()  # nothing is mounted, or the token has no permission there
    ENCLOSED = auto()  # inside the path of another engine, where nothing can be mounted


class Mount(Struct, frozen=True):
    """State of a mount path."""

    path: str
    presence: Presence
    kind: str = ""  # of the engine: "pki", "kv", ...
    description: str = ""  # of the engine; for ENCLOSED, the path of the engine around
    managed: bool = False  # the token can read sys/mounts, so caserver mounts missing engines itself
    max_ttl: int = 0  # seconds of max_lease_ttl; 0 if the engine inherits that of the server

    @property
    def is_pki(self) -> bool:
        """Whether a PKI engine is mounted."""
        return self.presence is Presence.MOUNTED and self.kind == "pki"

    @property
    def problem(self) -> str:
        """Why the path is not a PKI engine; empty if it is one."""
        match self.presence:
            case Presence.MOUNTED:
                return "" if self.is_pki else f"{self.path} is a {self.kind} engine, not a PKI engine"
            case Presence.FREE:
                return f"nothing is mounted at {self.path}"
            case Presence.HIDDEN:
                return f"nothing is mounted at {self.path}, or the Vault token has no permission there"
            case Presence.ENCLOSED:
                return f"{self.path} is inside the {self.kind} engine {self.description}"
            case _:
                assert_never(self.presence)


class VaultIssuer(Struct, frozen=True):
    """An issuer of the engine; ``key_id`` is empty if the engine does not have its key."""

    id: str
    key_id: str
    name: str = ""


@dataclass(frozen=True, slots=True)
class PKIEngine:
    """The engine at ``path`` in ``namespace``."""

    session: VaultSession = field(repr=False)
    namespace: str
    path: str

    @property
    def full_path(self) -> str:
        """Namespace and path. A namespace can also be the first part of a path, so compare engines only by this."""
        return f"{self.namespace}/{self.path}".strip("/")

    async def mount(self) -> Mount:
        """Find out what is mounted at the path."""
        managing = await self._ask("get", f"sys/mounts/{self.path}", optional=True)
        if not managing.ok and not managing.denied:
            return Mount(self.path, Presence.FREE, managed=True)
        # Every token that can use the engine may read this path.
        using = await self._ask("get", f"{MOUNTS_PATH}/{self.path}", optional=True)
        found = str(using.data.get("path", "")).strip("/")
        if using.ok and found != self.path:
            return Mount(self.path, Presence.ENCLOSED, str(using.data.get("type", "")), found)
        answer = managing if managing.ok else using
        if not answer.ok:
            return Mount(self.path, Presence.HIDDEN)
        kind, description = str(answer.data.get("type", "")), str(answer.data.get("description", ""))
        # HashiCorp Vault shows an inherited limit only in the first of these answers, OpenBao in neither.
        max_ttl = _max_ttl(using.data.get("config")) or _max_ttl(managing.data.get("config"))
        return Mount(self.path, Presence.MOUNTED, kind, description, managed=managing.ok, max_ttl=max_ttl)

    async def max_ttl(self, mount: Mount) -> int:
        """Return the seconds of the max_lease_ttl in effect; 0 if the token may not read them."""
        return mount.max_ttl or _max_ttl((await self._ask("get", f"sys/mounts/{self.path}/tune", optional=True)).data)

    async def visible_mounts(self) -> list[str]:
        """Return the paths of the engines in the namespace for which the token has any permission."""
        engines = (await self._ask("get", MOUNTS_PATH, optional=True)).data.get("secret")
        return sorted(path.strip("/") for path in engines) if isinstance(engines, dict) else []

    async def leading_namespace(self) -> str:
        """Return the longest beginning of a free path that is a namespace; empty if there is none."""
        found = ""
        for beginning in accumulate(self.path.split("/"), "{}/{}".format):
            if not (await self._ask("get", f"{beginning}/{MOUNTS_PATH}", optional=True)).ok:
                break
            found = beginning
        return found

    async def create(self, description: str) -> None:
        """Mount the engine, unless another server just did."""
        body = {
            "type": "pki",
            "description": description,
            "config": {"max_lease_ttl": _FOREVER, "default_lease_ttl": _FOREVER},
        }
        path = f"sys/mounts/{self.path}"
        answer = await self._ask("post", path, body)
        if not answer.ok and (await self.mount()).presence is not Presence.MOUNTED:
            self._require(answer, "post", path)

    async def unmount(self) -> None:
        """Unmount the engine and delete everything in it. All deletions succeed if the object does not exist."""
        await self._do("delete", f"sys/mounts/{self.path}")

    async def default_pem(self) -> str | None:
        """Return the certificate of the default issuer, or None."""
        path = f"{self.path}/ca/pem"
        answer = await self._ask("get", path)
        if answer.says("no default issuer"):
            return None
        self._require(answer, "get", path)
        return answer.text.strip() + "\n" if "BEGIN CERTIFICATE" in answer.text else None

    async def default_chain(self) -> str:
        """Return the default issuer and the certificates above it that the engine has (PEM)."""
        return (await self._do("get", f"{self.path}/ca_chain")).text

    async def issuers(self) -> tuple[VaultIssuer, ...]:
        """Return all issuers."""
        listed = await self._list("issuers")
        return tuple(
            VaultIssuer(each, str(info.get("key_id") or ""), str(info.get("issuer_name")))
            for each, info in listed.items()
        )

    async def issuer_pem(self, issuer_id: str) -> str | None:
        """Return the certificate of an issuer, or None if it does not exist."""
        path = f"{self.path}/issuer/{issuer_id}/json"
        answer = await self._ask("get", path)
        if answer.status == HTTPStatus.NOT_FOUND:
            return None
        self._require(answer, "get", path)
        return _pem(answer, "certificate")

    async def issuer_of(self, certificate_pem: str) -> VaultIssuer | None:
        """Find the issuer with this certificate."""
        for issuer in await self.issuers():
            found = await self.issuer_pem(issuer.id)
            if found is not None and found.split() == certificate_pem.split():
                return issuer
        return None

    async def keys(self) -> Mapping[str, str]:
        """Return the IDs of all named keys by name."""
        listed = await self._list("keys")
        return {str(info["key_name"]): each for each, info in listed.items() if info.get("key_name")}

    async def generate_root(
        self, *, name: str, common_name: str, uri: str, key_type: str, key_bits: int, expiry: int | datetime
    ) -> None:
        """Create a root whose key never leaves the engine, unless another server just did.

        Vault shortens an ``expiry`` in seconds to the max_lease_ttl, but keeps a date.
        """
        body = {
            **_subject(common_name, uri),
            "issuer_name": name,
            "key_name": name,
            "key_type": key_type,
            "key_bits": key_bits,
            **({"ttl": f"{expiry}s"} if isinstance(expiry, int) else {"not_after": format_time(expiry)}),
            "not_before_duration": f"{_CA_BACKDATED}s",
        }
        path = f"{self.path}/root/generate/internal"
        answer = await self._ask("post", path, body, deadline=_SLOW_DEADLINE)
        if not answer.says(_NAME_IN_USE):
            self._require(answer, "post", path)

    async def make_intermediate_csr(
        self, *, key_id: str | None, name: str, common_name: str, uri: str, key_type: str, key_bits: int
    ) -> str | None:
        """Create a CSR (PEM) with the key ``key_id``, or with a new one; None if a key with this name already exists."""
        body: dict[str, object] = _subject(common_name, uri)
        if key_id is None:
            path = f"{self.path}/intermediate/generate/internal"
            body |= {"key_name": name, "key_type": key_type, "key_bits": key_bits}
        else:
            path = f"{self.path}/intermediate/generate/existing"
            body["key_ref"] = key_id
        answer = await self._ask("post", path, body, deadline=_SLOW_DEADLINE)
        if key_id is None and answer.says(_NAME_IN_USE):
            return None
        self._require(answer, "post", path)
        return _pem(answer, "csr")

    async def make_cross_signing_csr(
        self, key_id: str, *, common_name: str, uris: Sequence[str], subject: Mapping[str, Sequence[str]]
    ) -> str:
        """Create a CSR (PEM) with the key of an existing root, for another CA."""
        body = {
            **{name: list(values) for name, values in subject.items()},
            "key_ref": key_id,
            "common_name": common_name,
            "uri_sans": list(uris),
            "exclude_cn_from_sans": True,
            "add_basic_constraints": True,
        }
        return _pem(await self._do("post", f"{self.path}/intermediate/cross-sign", body), "csr")

    async def sign_ca(self, issuer_id: str, csr_pem: str, *, not_after: datetime, path_length: int) -> str:
        """Sign the CSR of a CA and return the certificate (PEM); -1 allows any path length."""
        body = {
            "csr": csr_pem,
            "use_csr_values": True,
            "format": "pem",
            "max_path_length": path_length,
            "not_after": format_time(not_after),
            "not_before_duration": f"{_CA_BACKDATED}s",
        }
        path = f"{self.path}/issuer/{issuer_id}/sign-intermediate"
        answer = await self._ask("post", path, body, deadline=_SLOW_DEADLINE)
        if answer.says(_BEFORE_ISSUER):
            body["not_before_duration"] = _DEFAULT_BACKDATED
            answer = await self._ask("post", path, body, deadline=_SLOW_DEADLINE)
        self._require(answer, "post", path)
        return _pem(answer, "certificate")

    async def sign_self_issued(self, issuer_id: str, certificate_pem: str) -> str:
        """Sign a self-issued certificate and keep its serial number, names and validity; return the certificate (PEM)."""
        body = {"certificate": certificate_pem, "require_matching_certificate_algorithms": False}
        answer = await self._do("post", f"{self.path}/issuer/{issuer_id}/sign-self-issued", body)
        return _pem(answer, "certificate")

    async def import_certificate(self, certificate_pem: str) -> None:
        """Import the certificate for a key of this engine, which creates an issuer."""
        await self._do("post", f"{self.path}/intermediate/set-signed", {"certificate": certificate_pem})

    async def write_role(
        self, role: str, *, trust_domain: str, domains: Sequence[str] | None, issuer_age: float
    ) -> None:
        """Write the role for leaves: URIs of this trust domain, and DNS names below ``domains``; None allows any host.

        ``issuer_age`` is the seconds since the start of the intermediate; Vault may refuse leaves that start before it.
        """
        is_young = issuer_age < _CA_BACKDATED / 2  # half, because Vault has its own clock
        body = {
            "allow_localhost": False,
            "allowed_domains": list(domains or ()),
            "allow_any_name": domains is None,
            "allow_subdomains": True,
            "allow_wildcard_certificates": False,
            "allow_ip_sans": domains is None,
            "allowed_uri_sans": [f"spiffe://{trust_domain}/*"],
            "use_csr_common_name": False,
            "use_csr_sans": False,
            "require_cn": False,
            "key_type": "any",
            "max_ttl": _ROLE_TTL_MAX,
            "no_store": True,
            "generate_lease": False,
            "server_flag": True,
            "client_flag": True,
            "key_usage": ["DigitalSignature", "KeyEncipherment", "DataEncipherment", "KeyAgreement"],
            "basic_constraints_valid_for_non_ca": True,
            "not_before_duration": _DEFAULT_BACKDATED if is_young else f"{_LEAF_BACKDATED}s",
        }
        await self._do("post", f"{self.path}/roles/{role}", body)

    async def sign_leaf(self, issuer_id: str, role: str, order: SigningOrder, *, deadline: float) -> str:
        """Sign a leaf with this issuer and return the certificate (PEM)."""
        body = {
            "csr": order.csr_pem,
            **_subject(order.common_name, order.spiffe_uri),
            "alt_names": ",".join(order.dns_names),
            "ip_sans": [str(ip_address(each)) for each in order.ip_addresses],
            "not_after": format_time(order.not_after),
            "format": "pem",
        }
        answer = await self._do("post", f"{self.path}/issuer/{issuer_id}/sign/{role}", body, deadline=deadline)
        return _pem(answer, "certificate")

    async def make_default(self, issuer_id: str) -> None:
        """Make an issuer the default of the engine."""
        await self._do("post", f"{self.path}/config/issuers", {"default": issuer_id})

    async def delete_issuer(self, issuer_id: str) -> None:
        """Delete an issuer, but not its key."""
        await self._do("delete", f"{self.path}/issuer/{issuer_id}")

    async def delete_role(self, role: str) -> None:
        """Delete a role if the policy allows it. That of the first release does not, and a role holds no key."""
        path = f"{self.path}/roles/{role}"
        answer = await self._ask("delete", path, optional=True)
        if answer.denied:
            _log.warning("an unused role stays in Vault: the policy does not allow its deletion", path=path)
        else:
            self._require(answer, "delete", path)

    async def delete_key(self, key_id: str) -> None:
        """Delete a key."""
        await self._do("delete", f"{self.path}/key/{key_id}")

    async def _list(self, kind: str) -> Mapping[str, Mapping[str, Any]]:
        path = f"{self.path}/{kind}"
        answer = await self._ask("list", path)
        if answer.status == HTTPStatus.NOT_FOUND:
            return {}
        self._require(answer, "list", path)
        info = answer.data.get("key_info") or {}
        return {str(each): info.get(each) or {} for each in answer.data.get("keys") or ()}

    async def _ask(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        *,
        deadline: float = DEADLINE,
        optional: bool = False,
    ) -> Answer:
        return await self.session.call(
            method, path, body, namespace=self.namespace, deadline=deadline, optional=optional
        )

    async def _do(
        self, method: str, path: str, body: Mapping[str, Any] | None = None, *, deadline: float = DEADLINE
    ) -> Answer:
        answer = await self._ask(method, path, body, deadline=deadline)
        self._require(answer, method, path)
        return answer

    def _require(self, answer: Answer, method: str, path: str) -> None:
        """Raise ProviderRefused unless the request succeeded."""
        if answer.ok:
            return
        where = f" in namespace {self.namespace}" if self.namespace else ""
        text = f"Vault at {self.session.endpoint.address} refused {method.upper()} {path}{where}: {answer.reason}"
        if answer.invalid_token:
            raise self.session.refusal(f"{text}\n")
        remedy = outside(f"check the engine {self.full_path} in Vault, and read Vault's log")
        if answer.denied:
            remedy = outside(f"add this line to the policy of the Vault token:\n{policy_line(method, path)}")
        raise ProviderRefused(text).with_remedy(remedy)


def is_outside_role(result: object) -> bool:
    """Return whether Vault refused a leaf because its role lacks a DNS name or an IP address."""
    return isinstance(result, ProviderRefused) and _OUTSIDE_ROLE.search(result.detail) is not None


def root_engine(session: VaultSession, vault: VaultConfiguration) -> PKIEngine:
    """Return the engine at ``RootPKIPath``."""
    return PKIEngine(session, vault.root_pki_namespace or session.endpoint.namespace, vault.root_pki_path)


def intermediate_engine(session: VaultSession, vault: VaultConfiguration) -> PKIEngine:
    """Return the engine at ``IntermediatePKIPath``."""
    namespace = vault.intermediate_pki_namespace or session.endpoint.namespace
    return PKIEngine(session, namespace, vault.intermediate_pki_path)


def _max_ttl(config: object) -> int:
    seconds = config.get("max_lease_ttl") if isinstance(config, Mapping) else None
    return seconds if isinstance(seconds, int) else 0


def _subject(common_name: str, uri: str) -> dict[str, object]:
    return {"common_name": common_name, "uri_sans": [uri], "exclude_cn_from_sans": True}


def _pem(answer: Answer, key: str) -> str:
    """Return a PEM text of an answer with one final newline."""
    value = answer.data.get(key)
    if not isinstance(value, str) or not value.strip():
        remedy = outside("check that the address leads to Vault 1.11 or later")
        raise ProviderRefused(f"the answer of Vault contains no {key}").with_remedy(remedy)
    return value.strip() + "\n"
