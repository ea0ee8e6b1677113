"""The CSR with which an external CA certifies a key of this cluster.

The signature may take weeks, so the key waits in the state or in the device, apart from any change. Its activation removes it there.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import structlog
from cryptography import x509
from msgspec import UNSET

from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.errors import CaserverError, Conflict, InvalidConfig, NotFound, NotInitialized, PermissionDenied
from caserver.pki.certificates import load_certificate, make_intermediate_csr
from caserver.pki.keys import public_key_der
from caserver.pki.subjects import read_subject
from caserver.remedies import run
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.exclusive_tasks import ExclusiveTasks
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.writes import Attempt, Write
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.operations.ca import CSRMade, MakeCSR
from caserver.server.operations.cluster import CheckKey
from caserver.server.providers.local_key import LocalKey
from caserver.server.providers.ports import OpenKey
from caserver.server.state.machine.device_keys import new_key_name
from caserver.server.state.stored.commands import SetCSR, SetPendingKey
from caserver.server.state.stored.model import CAState, KeyName, PendingKey, RequestRecord
from caserver.server.state.stored.sealed import NONCE_BYTES, Sealed
from caserver.server.state.views.lineage import lineage

_log = structlog.get_logger("caserver.authority.signing_request")


class SigningRequest:
    """Creates, renames and discards the CSR, on the leader."""

    def __init__(
        self,
        *,
        tasks: ExclusiveTasks,
        keys: CAKeys,
        reach: KeyReach,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
    ) -> None:
        self._tasks = tasks
        self._keys, self._reach = keys, reach
        self._clock, self._entropy, self._workers = clock, entropy, workers

    async def change(self, write: Write, request: MakeCSR) -> CSRMade:
        """Return the CSR, or discard it; NotFound if there is none to discard."""
        decide = partial(self._change, request)
        return await write.once(decide, repeated=partial(_repeated, write, request), turn=self._tasks)

    async def _change(self, request: MakeCSR, attempt: Attempt) -> CSRMade:
        state = attempt.state
        if request.discard and not state.pending_key:
            raise NotFound("there is no CSR: it was used, discarded or never made")
        subject = None if request.subject is UNSET else read_subject(request.subject)
        if request.discard:
            await attempt.commit(SetPendingKey(attempt.caller.request_id, epoch_seconds(self._clock), None))
            _log.info("CSR discarded", source=attempt.caller.source)
            return CSRMade("")
        if state.pending_key:
            _require_right_place(state, state.pending_key)
            if subject is None:
                return CSRMade(state.pending_key.csr)
            return await self._rename(attempt, state.pending_key, subject)
        return await self._create(attempt, subject or _present_subject(state))

    async def _create(self, attempt: Attempt, subject: x509.Name | None) -> CSRMade:
        key = await self._new_key(attempt.state, subject)
        try:
            await attempt.commit(SetPendingKey(attempt.caller.request_id, epoch_seconds(self._clock), key))
        except PermissionDenied:  # nothing was proposed, so no cleanup would ever find the key
            if key.key_name:
                await self._destroy(key.key_name)
            raise
        _log.info("CSR created", source=attempt.caller.source)
        return CSRMade(key.csr)

    async def _rename(self, attempt: Attempt, pending: PendingKey, subject: x509.Name) -> CSRMade:
        state, caller = attempt.state, attempt.caller
        if pending.key_name:
            signer = self._keys.device(pending.key_name).key(pending.key_name.label, pending.public_key)
        else:
            signer = LocalKey(self._keys.seals.open_pending_key(pending), self._workers)
        csr = await self._csr(state, signer, subject)
        if _subject_of(csr) == _subject_of(pending.csr):  # a device gives another signature each time
            return CSRMade(pending.csr)
        await attempt.commit(SetCSR(caller.request_id, epoch_seconds(self._clock), pending.public_key, csr))
        _log.info("subject of the CSR changed", source=caller.source)
        return CSRMade(csr)

    async def _new_key(self, state: CAState, subject: x509.Name | None) -> PendingKey:
        if state.configuration is None or state.trust_domain is None:
            raise NotInitialized.yet()
        wanted = self._keys.configuration(state.configuration.stored)
        key_type = wanted.effective.private_key_type, wanted.effective.private_key_bits
        if wanted.effective.wants_mldsa:
            problem = "a CSR needs an EC or RSA key, because caserver uses ML-DSA only in roots that it generates"
            raise InvalidConfig(problem).with_remedy(run("config set PrivateKeyType=ec PrivateKeyBits=256").first())
        if wanted.custody.is_in_device:
            name = new_key_name(wanted.provider, state.cluster_id or "", self._entropy.bytes(8))
            return await self._in_device(state, name, key_type, subject)
        key = await self._workers.run(SignOnlyKey.generate, self._entropy, *key_type)
        csr, nonce = await self._csr(state, LocalKey(key, self._workers), subject), self._entropy.bytes(NONCE_BYTES)
        sealed = self._keys.seals.seal_pending_key(key, nonce=nonce)
        return PendingKey(sealed, public_key_der(key.public_key()), csr)

    async def _in_device(
        self, state: CAState, name: KeyName, key_type: tuple[str, int], subject: x509.Name | None
    ) -> PendingKey:
        """Make the key, and ask the other servers about it before anybody signs its CSR."""
        try:
            signer = await self._tasks.at_provider(self._keys.device(name).create(name, *key_type))
            public_key = public_key_der(signer.key.public_key())
            for warning in await self._reach.survey(CheckKey(name.provider, name.label, public_key)):
                _log.warning("the key of the CSR may be missing on a server", warning=warning)
            return PendingKey(Sealed(b""), public_key, await self._csr(state, signer, subject), name)
        except CaserverError:
            await self._destroy(name)
            raise

    async def _destroy(self, name: KeyName) -> None:
        with suppress(CaserverError):
            await self._tasks.at_provider(self._keys.device(name).destroy(name))

    async def _csr(self, state: CAState, signer: OpenKey, subject: x509.Name | None) -> str:
        domain, cluster = state.trust_domain or "", state.cluster_id or ""
        return await signer.use(
            partial(make_intermediate_csr, signer.key, trust_domain=domain, cluster_id=cluster, subject=subject)
        )


def _repeated(write: Write, request: MakeCSR, state: CAState, _record: RequestRecord) -> CSRMade:
    if request.discard:
        return CSRMade("")
    write.admit()  # the present CSR may be that of a later request
    if not state.pending_key:
        raise NotFound("the CSR of an earlier attempt of this request was used or discarded; ask for a new one")
    _require_right_place(state, state.pending_key)
    return CSRMade(state.pending_key.csr)


def _present_subject(state: CAState) -> x509.Name | None:
    """Return the subject that the company has accepted for the present intermediate, without its common name."""
    root = state.active_root
    if root is None or not lineage(root).given:
        return None
    parts = load_certificate(lineage(root).signer).subject.rdns
    return x509.Name([each for each in parts if not each.get_attributes_for_oid(x509.NameOID.COMMON_NAME)])


def _subject_of(csr: str) -> bytes:
    return x509.load_pem_x509_csr(csr.encode()).subject.public_bytes()


def _require_right_place(state: CAState, pending: PendingKey) -> None:
    """Refuse to hand out a CSR whose chain would take the CA out of its device."""
    if not pending.key_name and state.active_root is not None and state.active_root.custody.is_in_device:
        raise Conflict(
            "the key of the waiting CSR is not in the device. install-chain still takes a certificate for that key, and "
            "the CA then stops using the device"
        ).with_remedy(run("roots csr -discard", to="get a key in the device").first())
