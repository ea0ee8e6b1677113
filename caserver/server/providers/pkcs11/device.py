"""The keys of a token, in the form that the authority and the functions of ``pki`` use."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Protocol, cast

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import load_der_public_key

from caserver.common.key_types import PrivateKey
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.errors import ProviderUnavailable
from caserver.pki.keys import ClassicalPublicKey
from caserver.remedies import outside
from caserver.server.providers.pkcs11.jobs import Create, Destroy, Find, FoundKey, Job, Result, Sign
from caserver.server.providers.pkcs11.labels import trial_label
from caserver.server.providers.ports import DeviceFailed, TrialKey
from caserver.server.state.stored.model import KeyName

NO_DEVICE = "its settings name no device"
SET_UP = outside("add connect { pkcs11 { module, token, pin_file } }, and restart it")

_Message = tuple[str, bytes]  # the name of the hash, and the bytes to sign


class Module(Protocol):
    """The PKCS#11 module of this server."""

    async def run(self, jobs: Sequence[Job]) -> list[Result]:
        """Return the results of jobs for one key; without a job, only log in. ProviderUnavailable after any problem."""


class Device:
    """Implements ``KeyDevice``."""

    def __init__(self, module: Module | None, server: str = "") -> None:
        """Errors begin with the name ``server``."""
        self._module, self.server = module, server
        self.is_set_up = module is not None

    def key(self, label: str, public_key: bytes) -> DeviceKey:
        """Return a known key."""
        return DeviceKey(self._run, label, public_key)

    async def find(self, label: str, candidates: Sequence[bytes]) -> tuple[FoundKey, ...]:
        """Return the private keys with a label; their public keys may be among ``candidates``."""
        (result,) = await self._run([Find(label, tuple(candidates))])
        return result.keys

    async def id_owners(self, text: str) -> tuple[str, ...]:
        """For a text that is no label, return the labels of the private keys that have it as their ID."""
        (result,) = await self._run([Find(text)])
        return result.id_owners

    async def create(self, name: KeyName, key_type: str, bits: int) -> DeviceKey:
        """Make a key, unless an earlier call has."""
        (result,) = await self._run([Create(name.label, key_type, bits)])
        key = self.key(name.label, result.keys[0].public_key)
        key.warnings = _export_warnings(result.keys[0])
        import structlog  # noqa: PLC0415 - a server has loaded it, and commands that only read a configuration need not

        log = structlog.get_logger("caserver.providers.pkcs11.device")
        for warning in key.warnings:
            log.warning("the new CA key has a warning", key=name.label, warning=warning)
        return key

    @asynccontextmanager
    async def trial(self, cluster_id: str, key_type: str, bits: int) -> AsyncIterator[TrialKey]:
        """Make a key for a dry run, and destroy it at the end.

        The key is stored like a real one: a full token makes keys for a session all the same, and they do not replicate.
        Its label is always the same, so the next trial removes the key of a server that was killed.
        """
        label, warnings = trial_label(cluster_id), list[Note]()
        try:
            await self._run([Destroy(label)])
        except ProviderUnavailable:
            if not await self.find(label, ()):  # otherwise the token destroys no keys, which stops no rotation
                raise
        try:
            (result,) = await self._run([Create(label, key_type, bits)])
            warnings += _export_warnings(result.keys[0])
            yield TrialKey(label, result.keys[0].public_key, warnings)
        finally:
            try:
                await self._run([Destroy(label)])
            except ProviderUnavailable as exc:
                warnings.append(
                    Note(
                        NoteCode.TRIAL_KEY_STAYS,
                        f"the key {label} of this dry run is still in the token; destroy it: {exc.detail}",
                        label=label,
                        reason=exc.detail,
                    )
                )

    async def check(self, label: str, public_key: bytes) -> None:
        """Test a key with a signature; without a label, only log in."""
        await self._run([Sign(label, public_key, hashes.SHA256.name, b"caserver tests this key")] if label else [])

    async def destroy(self, name: KeyName) -> bool:
        """Destroy a key that ``create`` has made; return whether the token had it."""
        return name.made and (await self._run([Destroy(name.label)]))[0].destroyed > 0

    async def _run(self, jobs: Sequence[Job]) -> list[Result]:
        try:
            if self._module is not None:
                return await self._module.run(jobs)
            cause = ProviderUnavailable(NO_DEVICE).with_remedy(SET_UP)
        except ProviderUnavailable as exc:
            cause = exc
        error = DeviceFailed(cause.bare_detail, self.server)
        raise error.with_remedy(cause.remedy) if cause.remedy else error


def _export_warnings(key: FoundKey) -> tuple[Note, ...]:
    problem = Note(
        NoteCode.NEW_KEYS_EXPORTABLE,
        "the token allows the export of new keys although caserver forbids it, so its PIN is enough to steal them",
    )
    return (problem,) if key.may_leave else ()


class DeviceKey:
    """Implements ``OpenKey``.

    cryptography wants a signature at once, but the event loop must not wait for a device. So a function runs twice: first
    to learn what it signs, then with the signatures.
    """

    def __init__(self, run: Callable[[Sequence[Job]], Awaitable[list[Result]]], label: str, public_key: bytes) -> None:
        self._run, self._label, self._der = run, label, public_key
        public = cast("ClassicalPublicKey", load_der_public_key(public_key))
        self._stand_in = _RSAKey(public) if isinstance(public, rsa.RSAPublicKey) else _ECKey(public)
        self.key = cast("PrivateKey", self._stand_in)
        self.warnings: tuple[Note, ...] = ()  # about a key that was just made

    async def use[T](self, function: Callable[[], T]) -> T:
        """Return the result of a pure function that signs with ``key``."""
        wanted: dict[_Message, bytes] = {}
        result = self._stand_in.lend(lambda message: wanted.setdefault(message, b"\0"), function)
        if not wanted:
            return result
        results = await self._run([Sign(self._label, self._der, *message) for message in wanted])
        signatures = {message: each.signature for message, each in zip(wanted, results, strict=True)}
        return self._stand_in.lend(signatures.__getitem__, function)


class _StandIn:
    """As much of a private key as the builders of cryptography need."""

    def __init__(self, public: ClassicalPublicKey) -> None:
        self._public = public
        self.key_size = public.key_size
        self._signature: Callable[[_Message], bytes] | None = None

    def public_key(self) -> ClassicalPublicKey:
        return self._public

    def lend[T](self, signature: Callable[[_Message], bytes], function: Callable[[], T]) -> T:
        self._signature = signature
        try:
            return function()
        finally:
            self._signature = None

    def _signed(self, algorithm: object, message: bytes) -> bytes:
        if self._signature is None or not isinstance(algorithm, hashes.HashAlgorithm):
            raise RuntimeError("a key in a device signs only whole messages, and only within `use`")
        return self._signature((algorithm.name, bytes(message)))


@ec.EllipticCurvePrivateKey.register
class _ECKey(_StandIn):
    @property
    def curve(self) -> ec.EllipticCurve:
        return cast("ec.EllipticCurvePublicKey", self._public).curve

    def sign(self, message: bytes, scheme: ec.ECDSA) -> bytes:
        return self._signed(scheme.algorithm, message)


@rsa.RSAPrivateKey.register
class _RSAKey(_StandIn):
    def sign(self, message: bytes, _: padding.PKCS1v15, algorithm: hashes.HashAlgorithm) -> bytes:
        return self._signed(algorithm, message)
