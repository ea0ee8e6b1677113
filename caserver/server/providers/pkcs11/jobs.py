"""Jobs for the child that has the module, and their results. Each is one line of JSON.

Public keys are a SubjectPublicKeyInfo in DER.
"""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct

from caserver.server.config.device_timeouts import KEY_TIMEOUT, LOGIN_TIMEOUT, SIGN_TIMEOUT


class _Job(Struct, frozen=True, tag=True):
    seconds: ClassVar[float] = LOGIN_TIMEOUT  # until the child counts as hanging, by default


class Refuser(Struct, frozen=True):
    """A token that has refused a PIN. Tokens have no reliable ID: copies share a serial number, and some have none."""

    serial: bytes = b""
    has_counted: bool = True  # it has shown a wrong PIN in its flags afterwards
    server: str = ""  # that has tried the PIN; empty for this one


class Login(_Job, frozen=True):
    """Load the module, and log in. This is the first job of a child."""

    module: str
    token: str
    pin: str
    doubt: str  # not empty if the former login had no answer: how an operator ends the doubt
    refusers: tuple[Refuser, ...] = ()  # of this PIN, on other servers; it is not tried if one may be this token
    key_timeout: float = KEY_TIMEOUT

    __repr__ = object.__repr__  # hides the PIN


class Find(_Job, frozen=True):
    """List the private keys with a label. ``candidates`` help if the token does not have their public keys."""

    label: str
    candidates: tuple[bytes, ...] = ()


class Create(_Job, frozen=True):
    """Make a key, unless an earlier job has."""

    seconds: ClassVar[float] = KEY_TIMEOUT

    label: str
    key_type: str
    bits: int


class Destroy(_Job, frozen=True):
    """Destroy what ``Create`` has made for a label."""

    label: str


class Sign(_Job, frozen=True):
    """Sign with ECDSA or RSA PKCS#1 v1.5."""

    seconds: ClassVar[float] = SIGN_TIMEOUT

    label: str
    public_key: bytes
    hash_name: str  # sha256, sha384 or sha512
    message: bytes


Job = Login | Find | Create | Destroy | Sign


class FoundKey(Struct, frozen=True):
    """One private key."""

    public_key: bytes  # empty if it is unknown, or the key cannot sign
    may_leave: bool  # the token would export it


class Result(Struct, frozen=True, omit_defaults=True):
    """The answer to a job. After a ``problem``, the child ends."""

    signature: bytes = b""  # as X.509 has it
    keys: tuple[FoundKey, ...] = ()
    id_owners: tuple[str, ...] = ()  # if no key has the label: the labels of the keys that have it as their ID
    destroyed: int = 0  # private keys
    problem: str = ""
    remedy: str = ""  # of the problem; a step outside caserver
    refuser: Refuser | None = None  # the PIN is wrong
