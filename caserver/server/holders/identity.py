"""A holder as a value, and its codec. No other module knows the text that servers store and send."""

from __future__ import annotations

import re
from enum import StrEnum
from functools import lru_cache
from hashlib import sha256

from msgspec import Struct

from caserver.common.holder_names import UNKNOWN_HOLDERS
from caserver.pki.effect_report import SECRETS_HOLDER, TRANSIENT
from caserver.server.state.stored.acl import ANONYMOUS_ID, Token
from caserver.server.state.stored.level_numbers import NAMES_LEVEL
from caserver.server.state.stored.login import HOST_METHOD

# The subject of a login may have any characters, so the text is read from its end. A name has no space. An address has
# spaces only as "user UID" on a Unix socket, and as "ADDRESS of SERVER" on loopback.
_PLACED = re.compile(r"(.*) (?:on ([^ ]+)|at ((?:user )?[^ ]*(?: of [^ ]+)?))", re.DOTALL)
SIGNER_OF = "signer of "  # before the name or ID of a Secret, it names the signer with all its Secrets
_MARK = "+"  # no holder begins with it
_SHORT_ID = 8  # characters
_CACHED = 1 << 15  # holders


class Kind(StrEnum):
    """How a holder has identified itself."""

    HOST = "host"  # the account is its ID
    TOKEN = "token"  # noqa: S105 - a kind; the account is the accessor ID
    LOGIN = "login"  # the account is METHOD/SUBJECT
    ADDRESS = "address"  # it has no token, so its address is the account
    CALLER = "caller"  # it has no token, but a name
    POD = "pod"  # the account is its UID
    OTHER = ""  # the account is the whole text


_KINDS = {kind.value: kind for kind in Kind if kind}


class Holder(Struct, frozen=True, gc=False, cache_hash=True):
    """A caller that gets leaves. The account outlasts a new login; address or name tell its machines apart."""

    kind: Kind
    account: str = ""
    address: str = ""
    name: str = ""  # that the caller has given itself; it replaces the address

    @property
    def owner(self) -> Holder:
        """The host, token or login alone, without anything that the caller can choose."""
        return Holder(self.kind, self.account) if self.address or self.name else self

    @property
    def unnamed(self) -> Holder:
        """The holder without the name, of which a caller can make up any number."""
        return self.owner if self.name else self

    @property
    def at_any_address(self) -> Holder:
        """The holder without the address, which may change while its process runs."""
        return self.owner if self.address else self

    @property
    def place(self) -> str:
        """The name or the address, which a caller also shows without a valid token; empty if it has neither."""
        return self.name or self.address or (self.account if self.kind is Kind.ADDRESS else "")

    @property
    def host_id(self) -> str:
        """The ID of the host; empty for any other holder."""
        return self.account if self.kind is Kind.HOST else ""

    @property
    def login(self) -> tuple[str, str]:
        """The auth method and the subject of a login."""
        method, _, subject = self.account.partition("/")
        return method, subject

    @property
    def may_be_several(self) -> bool:
        """Whether several machines may be this holder, because only an address tells it from others."""
        return self.kind is not Kind.HOST and not self.name

    @property
    def keeps_secrets(self) -> bool:
        """Whether it is a signer with Secrets of Kubernetes. Their pods run on while the signer is away."""
        return self.name.startswith(SECRETS_HOLDER)

    def title_of_secret(self, secret: str) -> str:
        """Return the name for operators of one of its Secrets."""
        cluster = self.name.removeprefix(SECRETS_HOLDER)
        return f"secret {secret}" + (f" in {cluster}" if cluster else "")

    @property
    def text(self) -> str:
        """The form that servers store and send."""
        place = f"on {self.name}" if self.name else self.address and f"at {self.address}"
        return " ".join(filter(None, (self.kind, self.account, place)))


UNKNOWN = Holder(Kind.OTHER, UNKNOWN_HOLDERS)


@lru_cache(maxsize=_CACHED)
def read_holder(text: str) -> Holder:
    """Return the holder with this ``Holder.text``."""
    word, _, account = text.partition(" ")
    if (kind := _KINDS.get(word)) is None:
        return Holder(Kind.OTHER, text)
    if placed := _PLACED.fullmatch(text):
        return Holder(kind, placed[1].partition(" ")[2], placed[3] or "", placed[2] or "")
    return Holder(kind, account)


def short_id(name: str, host_id: str) -> str:
    """Return the ID that people type for a holder. A host has the one that ``caserver hosts`` shows, or did before a restore."""
    digest = sha256(name.encode(errors="backslashreplace")).hexdigest()
    return (host_id or read_holder(name).host_id or digest)[:_SHORT_ID]


def holder_of(token: Token | None, address: str, level: int = NAMES_LEVEL, name: str = "") -> str:
    """Return the text of a caller. ``name`` replaces the address; a host has a name of its own."""
    if token is None or token.accessor_id == ANONYMOUS_ID:
        holder = Holder(Kind.CALLER, name=name) if name else Holder(Kind.ADDRESS, address)
    elif token.auth_method == HOST_METHOD:
        holder = Holder(Kind.HOST, token.subject, address if level >= NAMES_LEVEL else "")
    elif token.auth_method:
        holder = Holder(Kind.LOGIN, f"{token.auth_method}/{token.subject}", address, name)
    else:
        holder = Holder(Kind.TOKEN, token.accessor_id, address, name)
    return holder.text


def ledger_name(holder: str, reporter: str) -> str:
    """Return a holder as the ledger has it: after the process that will report, if it has announced one."""
    return f"{_MARK}{reporter} {holder}" if reporter else holder


# The ledger name of a cached leaf. Release 0.5.0 must read no holder in it: it would let a later leaf of that holder
# stand for all earlier ones, and finish a revocation without their readers.
CACHED_LEAF = ledger_name("", TRANSIENT)


def read_ledger_name(name: str) -> tuple[str, str]:
    """Return the arguments of ``ledger_name``."""
    reporter, _, holder = name.removeprefix(_MARK).partition(" ")
    return (holder, reporter) if name.startswith(_MARK) else (name, "")
