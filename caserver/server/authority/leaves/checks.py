"""Verifies the signatures of CSRs and of finished leaves, on a second core if there is one.

These two checks are the most expensive steps of a leaf, and they need no secret. A checker only confirms: if it finds a
fault, or gives no answer, this process does the same check itself. So errors arise in one place, and no request is lost.

ML-DSA is verified in a worker thread instead. It takes several times as long, and does not need the interpreter meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Protocol

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.common.environment import Clock, Workers
from caserver.common.lane import Lane
from caserver.pki.certificates import LeafTemplate, has_mldsa_signature
from caserver.pki.csr import proven_key
from caserver.pki.leaf_check import LeafCheck

Leaf = tuple[str, LeafTemplate]  # PEM, and what it must be

JOB_MAX = 16  # checks, after which the jobs of other requests get a turn
AT_ONCE = 4  # checks in this process, after which other requests get a turn


class Checker(Protocol):
    """Runs ``answer`` elsewhere."""

    def takes(self, checks: int) -> bool:
        """Learn that so many checks are due, and return whether ``ask`` is worth a try."""

    async def ask(self, job: bytes) -> bytes | None:
        """Return ``answer(job)``, or None if that fails. Jobs and answers have no line breaks."""


class _Job(msgspec.Struct, frozen=True, array_like=True):
    csrs: Sequence[bytes] = ()  # DER
    issuer_pem: str = ""
    leaves: Sequence[Leaf] = ()


_encode = msgspec.json.Encoder().encode
_decode_job = msgspec.json.Decoder(_Job).decode
_decode_answer = msgspec.json.Decoder(list[bytes | None]).decode
_leaf_check = lru_cache(2)(LeafCheck)  # of the checker


class Checks:
    """The checks of the leader."""

    def __init__(
        self, checker: Checker | None, clock: Clock, workers: Workers, *, is_busy: Callable[[], bool] = lambda: True
    ) -> None:
        """``is_busy`` returns whether there is other work to do during a check. Otherwise the checker only adds delay."""
        self._checker = checker
        self._is_busy = is_busy
        self._clock = clock
        self._lane = Lane(workers, threads=1)
        self._leaf_check = lru_cache(2)(LeafCheck)

    async def keys(self, csrs: Sequence[x509.CertificateSigningRequest]) -> list[bytes | Exception]:
        """Return ``proven_key`` of each CSR, or its exception."""
        if any(map(has_mldsa_signature, csrs)):
            return await self._lane.map(partial(_attempt, proven_key), csrs)
        return await self._run(csrs, proven_key, lambda part: _Job([each.public_bytes(Encoding.DER) for each in part]))

    async def faults(self, issuer_pem: str, leaves: Sequence[Leaf]) -> list[Exception | None]:
        """Return the exception of ``LeafCheck.require`` for each leaf that has one."""
        check = partial(_check_leaf, of_issuer := self._leaf_check(issuer_pem))
        if of_issuer.is_mldsa:
            found = await self._lane.map(partial(_attempt, check), leaves)
        else:
            found = await self._run(leaves, check, partial(_Job, (), issuer_pem))
        return [each if isinstance(each, Exception) else None for each in found]

    async def _run[T](
        self, items: Sequence[T], check: Callable[[T], bytes], job: Callable[[Sequence[T]], _Job]
    ) -> list[bytes | Exception]:
        found: list[bytes | Exception] = []
        done_here = 0
        for start in range(0, len(items), JOB_MAX):
            part, answered = items[start : start + JOB_MAX], None
            if self._checker is not None and self._is_busy() and self._checker.takes(len(part)):
                answered = await self._checker.ask(_encode(job(part)))
            confirmed = [None] * len(part) if answered is None else _decode_answer(answered)
            for item, result in zip(part, confirmed, strict=True):
                found.append(_attempt(check, item) if result is None else result)
                done_here += result is None
                if result is None and done_here % AT_ONCE == 0:
                    await self._clock.sleep(0)
        return found


def answer(job: bytes) -> bytes:
    """Do the checks of a job. The answer has the result of each one that passed, and null for the others."""
    given = _decode_job(job)
    found = [_attempt(_check_csr, each) for each in given.csrs]
    found += [_attempt(partial(_check_leaf, _leaf_check(given.issuer_pem)), each) for each in given.leaves]
    return _encode([None if isinstance(each, Exception) else each for each in found])


def _attempt[T](check: Callable[[T], bytes], item: T) -> bytes | Exception:
    try:
        return check(item)
    except Exception as exc:  # noqa: BLE001 - not even a bug may affect the other items
        return exc


def _check_csr(der: bytes) -> bytes:
    return proven_key(x509.load_der_x509_csr(der))


def _check_leaf(check: LeafCheck, leaf: Leaf) -> bytes:
    check.require(*leaf)
    return b""
