"""The child process that loads the vendor's module. It alone uses python-pkcs11.

It answers jobs in order, and ends with its input or after the first problem: a new process has a new session.
"""

from __future__ import annotations

import hashlib
import os
import pwd
import re
import select
import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, assert_never

import msgspec
import pkcs11
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_public_key
from pkcs11 import Attribute, KeyType, Mechanism, MechanismFlag, ObjectClass, PKCS11Error, TokenFlag
from pkcs11.util.ec import encode_ec_public_key, encode_ecdsa_signature, encode_named_curve_parameters
from pkcs11.util.rsa import encode_rsa_public_key

from caserver.server.providers.pkcs11.jobs import Create, Destroy, Find, FoundKey, Job, Login, Refuser, Result, Sign
from caserver.server.providers.pkcs11.output import last_words

_TEST_MESSAGE = b"caserver tests this key"
_ORPHAN_AFTER = 10  # seconds from the end of the server to that of a child that hangs
_LOAD_MAX = 300  # seconds; more than any timeout of a login
_P384_BYTES = 48
_STDERR = 2
_COUNTED = TokenFlag.USER_PIN_COUNT_LOW | TokenFlag.USER_PIN_FINAL_TRY | TokenFlag.USER_PIN_LOCKED
_WRONG_PIN = (pkcs11.PinIncorrect, pkcs11.PinInvalid, pkcs11.PinLenRange)
# tpm2-pkcs11 refuses a public key that verifies if the private one does not decrypt.
_NO_PUBLIC_USES = dict.fromkeys((Attribute.ENCRYPT, Attribute.VERIFY, Attribute.WRAP), pkcs11.DEFAULT)
_OUTAGES = (pkcs11.DeviceError, pkcs11.DeviceRemoved, pkcs11.TokenNotPresent, pkcs11.SessionHandleInvalid)


class _Problem(Exception):
    """The job cannot be done; the texts are for operators."""

    def __init__(self, problem: str, remedy: str = "") -> None:
        super().__init__(problem)
        self.remedy = remedy


class _WrongPin(Exception):
    """The token has refused the PIN, now or to another server."""

    def __init__(self, refuser: Refuser) -> None:
        self.refuser = refuser


class Token:
    """One session with the token."""

    def __init__(self, login: Login) -> None:
        self._name = f'the token "{login.token}"'
        try:
            tokens = list(pkcs11.lib(login.module).get_tokens())
        except (RuntimeError, OSError) as exc:
            raise _Problem(f"the module {login.module} does not start ({_named(exc)})", _access_hint()) from exc
        found = [each for each in tokens if each.label == login.token]
        if len(found) != 1:
            labels = ", ".join(f'"{each.label}"' for each in tokens if each.label) or "none"
            problem = f"{self._name} {'is not unique' if found else 'is missing'}; the module has: {labels}"
            raise _Problem(problem, "give each token its own label" if found else _access_hint())
        if found[0].flags & TokenFlag.USER_PIN_LOCKED:
            raise _Problem(f"the PIN of {self._name} is locked", "its security officer must unlock it")
        if found[0].flags & TokenFlag.USER_PIN_FINAL_TRY:
            raise _Problem(f"one more wrong PIN would lock {self._name}", "first log in with the tool of its vendor")
        if found[0].flags & TokenFlag.USER_PIN_COUNT_LOW and login.doubt:
            remedy = f"check pin_file, then {login.doubt}"
            raise _Problem(f"the last login had no answer, and {self._name} has counted a wrong PIN", remedy)
        self._session = _session_of(found[0], login)
        self._signers: dict[tuple[str, bytes], tuple[Any, bool]] = {}  # the key, and whether it is an EC key

    def find(self, job: Find) -> Result:
        """List the private keys with a label."""
        keys = tuple(self._described(key, job.candidates) for key in self._private_keys(job.label))
        return Result(keys=keys, id_owners=() if keys else tuple(self._id_owners(job.label)))

    def create(self, job: Create) -> Result:
        """Make a key that only signs, and that the token never exports."""
        found = self._objects(ObjectClass.PRIVATE_KEY, _mark(job.label))
        described = self._described(found[0] if found else self._generated(job), ())
        if not described.public_key:
            raise _Problem(f"{self._name} does not show the public key of {job.label}")
        return Result(keys=(described,))

    def destroy(self, job: Destroy) -> Result:
        """Destroy both halves of a key. Labels are not unique, so the ID must be ours, too."""
        keys = self._objects(ObjectClass.PRIVATE_KEY, _mark(job.label))
        for each in (*keys, *self._objects(ObjectClass.PUBLIC_KEY, _mark(job.label))):
            each.destroy()
        return Result(destroyed=len(keys))

    def sign(self, job: Sign) -> Result:
        """Sign with the key that has this label and this public key."""
        wanted = job.label, job.public_key
        if wanted not in self._signers:
            keys = self._private_keys(job.label)
            key = next((each for each in keys if _public_half(each, [job.public_key])), None)
            if key is None:
                problem = f"{self._name} has {'another' if keys else 'no'} key with the label {job.label}"
                raise _Problem(problem, "give this server a token that has the key")
            self._signers[wanted] = key, key.key_type == KeyType.EC
        key, is_ec = self._signers[wanted]
        return Result(signature=_signature(key, job.hash_name, job.message, is_ec=is_ec))

    def _generated(self, job: Create) -> Any:
        """Return a new private key. If the token refuses the template, the public half gets the token's defaults."""
        is_ec = job.key_type == "ec"
        curve = {Attribute.EC_PARAMS: encode_named_curve_parameters(f"secp{job.bits}r1")} if is_ec else {}
        generate = partial(
            self._session.generate_keypair,
            KeyType.EC if is_ec else KeyType.RSA,
            None if is_ec else job.bits,
            store=True,
            capabilities=MechanismFlag.SIGN | MechanismFlag.VERIFY,
            private_template={**_mark(job.label), Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False},
        )
        with suppress(PKCS11Error):
            return generate(public_template={**_mark(job.label), **curve})[1]
        if found := self._objects(ObjectClass.PRIVATE_KEY, _mark(job.label)):  # only the answer has failed
            return found[0]
        try:
            return generate(public_template={**_mark(job.label), **curve, **_NO_PUBLIC_USES})[1]
        except _OUTAGES:  # they say nothing about the type of the key
            raise
        except PKCS11Error as exc:
            raise _Problem(
                f"{self._name} cannot make a key of the type {job.key_type} with {job.bits} bits ({_named(exc)})",
                "change PrivateKeyType or PrivateKeyBits, or make a key with the tool of its vendor and name it with KeyLabel",
            ) from exc

    def _private_keys(self, label: str) -> list[Any]:
        """Return the keys with a label. Java's keytool labels only the certificate, which has the ID of its key.

        A key with a label of its own is never found under a second one: a cleanup would not see that it is in use.
        """
        if found := self._objects(ObjectClass.PRIVATE_KEY, {Attribute.LABEL: label}):
            return found
        ids = {each[Attribute.ID] for each in self._objects(ObjectClass.CERTIFICATE, {Attribute.LABEL: label})}
        paired = (key for each in ids if each for key in self._objects(ObjectClass.PRIVATE_KEY, {Attribute.ID: each}))
        return [key for key in paired if not key.label]

    def _id_owners(self, text: str) -> Iterator[str]:
        """Yield the label of each private key with this ID. Tools show an ID as text, 0a1b, 0a:1b, 0xa1b or %0a%1b."""
        ids = [text.encode()]
        digits = re.sub(r"^0x|[:% ]", "", text)
        with suppress(ValueError):
            ids.append(bytes.fromhex("0" * (len(digits) % 2) + digits))
        for key_id in filter(None, ids):
            with suppress(PKCS11Error):  # the search only improves a message
                yield from (key.label for key in self._objects(ObjectClass.PRIVATE_KEY, {Attribute.ID: key_id}))

    def _objects(self, kind: ObjectClass, attributes: dict[Attribute, Any]) -> list[Any]:
        return list(self._session.get_objects({Attribute.CLASS: kind, **attributes}))

    def _described(self, key: Any, candidates: Iterable[bytes]) -> FoundKey:
        may_leave = key[Attribute.EXTRACTABLE] or not key[Attribute.SENSITIVE]
        return FoundKey(_public_half(key, [*candidates, *self._public_keys(key)]), may_leave)

    def _public_keys(self, key: Any) -> Iterator[bytes]:
        """Yield the public keys that may belong to a private one. Tools pair them by ID or by label."""
        near = ({Attribute.ID: key.id}, {Attribute.LABEL: key.label})
        for each in (key, *(one for attributes in near for one in self._objects(ObjectClass.PUBLIC_KEY, attributes))):
            with suppress(PKCS11Error, ValueError, UnsupportedAlgorithm):
                der = encode_ec_public_key(each) if each.key_type == KeyType.EC else encode_rsa_public_key(each)
                yield load_der_public_key(der).public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _session_of(token: Any, login: Login) -> Any:
    """Log in, unless another server has spent a try of this token on the same PIN."""
    for each in login.refusers:
        if token.flags & _COUNTED if each.has_counted else token.serial == each.serial:
            raise _WrongPin(each)
    try:
        return token.open(rw=not token.flags & TokenFlag.WRITE_PROTECTED, user_pin=login.pin)
    except _WRONG_PIN:
        has_counted = False
        with suppress(PKCS11Error):
            has_counted = bool(token.slot.get_token().flags & _COUNTED)
        raise _WrongPin(Refuser(token.serial, has_counted)) from None


def _access_hint() -> str:
    """Return the usual causes if a module sees no token."""
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        user = str(os.geteuid())
    hint = f"check that the server's user {user} has the permissions for the files and devices of the token"
    if "INVOCATION_ID" not in os.environ:  # systemd sets it
        return hint
    return f"{hint}; systemd's sandbox may hide them, too: run `caserver install /etc/caserver`, and restart the server"


def _mark(label: str) -> dict[Attribute, Any]:
    """Return the attributes of a key that caserver makes."""
    return {Attribute.LABEL: label, Attribute.ID: hashlib.sha256(f"caserver {label}".encode()).digest()[:20]}


def _signature(key: Any, hash_name: str, message: bytes, *, is_ec: bool) -> bytes:
    try:
        if is_ec:  # not every token hashes for ECDSA
            return encode_ecdsa_signature(_ecdsa(key, hashlib.new(hash_name, message).digest()))
        return bytes(key.sign(message, mechanism=Mechanism[f"{hash_name.upper()}_RSA_PKCS"]))
    except PKCS11Error as exc:
        if _asks_for_pin(key):
            problem = f'the key "{key.label}" asks for the PIN at each signature (CKA_ALWAYS_AUTHENTICATE)'
            raise _Problem(problem, "use a key without that attribute") from exc
        raise


def _ecdsa(key: Any, digest: bytes) -> bytes:
    """Google's module wants 48 bytes for P-384. ECDSA reads a digest as a number, so zeros in front change nothing."""
    try:
        return bytes(key.sign(digest, mechanism=Mechanism.ECDSA))
    except pkcs11.DataLenRange:
        if key[Attribute.EC_PARAMS] != encode_named_curve_parameters("secp384r1"):
            raise
    return bytes(key.sign(digest.rjust(_P384_BYTES, b"\0"), mechanism=Mechanism.ECDSA))


def _asks_for_pin(key: Any) -> bool:
    with suppress(PKCS11Error):
        return bool(key[Attribute.ALWAYS_AUTHENTICATE])
    return False


def _public_half(key: Any, candidates: Iterable[bytes]) -> bytes:
    """Return the candidate that verifies a signature of the key; empty if none does."""
    if key.key_type not in {KeyType.EC, KeyType.RSA} or not isinstance(key, pkcs11.SignMixin):
        return b""
    is_ec = key.key_type == KeyType.EC
    if _asks_for_pin(key):  # a card allows one signature after a login
        _signature(key, "sha256", _TEST_MESSAGE, is_ec=is_ec)
    signature = _signature(key, "sha256", _TEST_MESSAGE, is_ec=is_ec)
    for der in candidates:
        with suppress(InvalidSignature):
            match load_der_public_key(der):
                case ec.EllipticCurvePublicKey() as public if is_ec:
                    public.verify(signature, _TEST_MESSAGE, ec.ECDSA(hashes.SHA256()))
                    return der
                case rsa.RSAPublicKey() as public if not is_ec:
                    public.verify(signature, _TEST_MESSAGE, padding.PKCS1v15(), hashes.SHA256())
                    return der
    return b""


def _named(exc: Exception) -> str:
    return str(exc) or type(exc).__name__


def _done(token: Token, job: Find | Create | Destroy | Sign) -> Result:
    match job:
        case Sign():
            return token.sign(job)
        case Find():
            return token.find(job)
        case Create():
            return token.create(job)
        case Destroy():
            return token.destroy(job)
        case _:
            assert_never(job)


class _Jobs:
    """Does the jobs of one server."""

    def __init__(self) -> None:
        self._token: Token | None = None
        self._login = Login("", "", "", "")
        self._makes_key = False

    def result(self, job: Job) -> Result:
        os.ftruncate(_STDERR, 0)
        try:
            return self._done(job)
        except _WrongPin as exc:
            return Result(problem="wrong PIN", refuser=exc.refuser)
        except (_Problem, PKCS11Error) as exc:
            problem = str(exc) if isinstance(exc, _Problem) else f"the module reports {_named(exc)}"
            remedy = exc.remedy if isinstance(exc, _Problem) else "check the device, and the connection to it"
            return Result(problem=f"{problem}{last_words(_STDERR, self._login.pin)}", remedy=remedy)

    def end_after_server(self, descriptor: int) -> None:
        """End this process if it outlives its input. A key in the making gets its time, so that the token stays in order."""
        hangup = select.poll()
        hangup.register(descriptor, select.POLLHUP)
        hangup.poll()
        time.sleep(_ORPHAN_AFTER + (self._login.key_timeout if self._makes_key else 0))
        os._exit(1)

    def _done(self, job: Job) -> Result:
        self._makes_key = isinstance(job, Create)
        if not isinstance(job, Login):
            return _done(self._token, job) if self._token else Result(problem="there is no login")
        signal.alarm(_LOAD_MAX)  # ends this process; no other thread runs while the module loads
        self._login = job
        self._token = Token(job)
        signal.alarm(0)
        return Result()


def serve() -> None:
    """Answer jobs until the input ends."""
    lines, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(_STDERR, 1)  # a module may print
    jobs = _Jobs()
    threading.Thread(target=jobs.end_after_server, args=(lines.fileno(),), daemon=True).start()
    with suppress(BrokenPipeError):
        for result in map(jobs.result, map(msgspec.json.Decoder(Job).decode, lines)):
            answers.write(msgspec.json.encode(result) + b"\n")
            if result.problem:
                break
    signal.alarm(_ORPHAN_AFTER)
    sys.exit(0)  # the library then closes the session


if __name__ == "__main__":
    serve()
