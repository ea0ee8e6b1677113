"""The CSR with which an external CA certifies a key of this cluster.

The signature may take weeks, so the key waits in the state, apart from any change. Its activation removes it there.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog
from cryptography import x509
from msgspec import UNSET

from caserver.acl.permissions import Caller
from caserver.authority.ca_keys import NONCE_BYTES, open_pending_key
from caserver.authority.exclusive_tasks import ExclusiveTasks
from caserver.environment import Clock, Entropy, PrivateKey, Workers, epoch_seconds
from caserver.errors import NotFound, NotInitialized
from caserver.internode.keyring import Keyring
from caserver.operations.ca import CSRMade, MakeCSR
from caserver.pki.certificates import make_intermediate_csr
from caserver.pki.keys import load_private_key, pkcs8_pem, public_key_der
from caserver.pki.subjects import read_subject
from caserver.state.commands import SetCSR, SetPendingKey
from caserver.state.log import Log, commit
from caserver.state.model import CAState, PendingKey
from caserver.state.sealing import PENDING_KEY_PURPOSE
from caserver.text.fields import Secret

_log = structlog.get_logger("caserver.authority.signing_request")


class SigningRequest:
    """Creates, renames and discards the CSR, on the leader."""

    def __init__(
        self, log: Log, *, tasks: ExclusiveTasks, keyring: Keyring, clock: Clock, entropy: Entropy, workers: Workers
    ) -> None:
        self._log = log
        self._tasks = tasks
        self._keyring = keyring
        self._clock, self._entropy, self._workers = clock, entropy, workers

    async def change(self, caller: Caller, request: MakeCSR, *, admit: Callable[[], None]) -> CSRMade:
        """Return the CSR, or discard it; NotFound if there is none to discard.

        ``admit`` checks the caller's permission again after the wait for other tasks.
        """
        return await self._tasks.run(partial(self._change, caller, request, admit))

    async def _change(self, caller: Caller, request: MakeCSR, admit: Callable[[], None]) -> CSRMade:
        state = self._log.state
        if request.discard and caller.request_id in state.requests:
            return CSRMade("")
        admit()
        if caller.request_id in state.requests and not state.pending_key:
            raise NotFound("the CSR of an earlier attempt of this request was used or discarded; ask for a new one")
        if request.discard and not state.pending_key:
            raise NotFound("there is no CSR: it was used, discarded or never made")
        subject = None if request.subject is UNSET else read_subject(request.subject)
        if state.pending_key and not request.discard:
            if subject is None or caller.request_id in state.requests:
                return CSRMade(state.pending_key.csr)
            return await self._rename(caller, state, state.pending_key, subject)
        key = None if request.discard else await self._new_key(state, subject)
        await commit(self._log, SetPendingKey(caller.request_id, epoch_seconds(self._clock), key))
        _log.info("CSR discarded" if key is None else "CSR created", source=caller.source)
        return CSRMade("" if key is None else key.csr)

    async def _rename(self, caller: Caller, state: CAState, pending: PendingKey, subject: x509.Name) -> CSRMade:
        key = load_private_key(open_pending_key(state, self._keyring) or Secret(""), trusted=True)
        csr = await self._csr(state, key, subject)
        if csr != pending.csr:
            await commit(self._log, SetCSR(caller.request_id, epoch_seconds(self._clock), pending.public_key, csr))
            _log.info("subject of the CSR changed", source=caller.source)
        return CSRMade(csr)

    async def _new_key(self, state: CAState, subject: x509.Name | None) -> PendingKey:
        if state.configuration is None or state.trust_domain is None:
            raise NotInitialized("the CA is not initialized yet; try again in a moment")
        effective = state.configuration.stored.effective
        key = await self._workers.run(self._entropy.private_key, effective.private_key_type, effective.private_key_bits)
        csr = await self._csr(state, key, subject)
        nonce = self._entropy.bytes(NONCE_BYTES)
        sealed = self._keyring.seal(pkcs8_pem(key).reveal().encode(), purpose=PENDING_KEY_PURPOSE, nonce=nonce)
        return PendingKey(sealed, public_key_der(key.public_key()), csr)

    async def _csr(self, state: CAState, key: PrivateKey, subject: x509.Name | None) -> str:
        domain, cluster = state.trust_domain or "", state.cluster_id or ""
        return await self._workers.run(
            partial(make_intermediate_csr, key, trust_domain=domain, cluster_id=cluster, subject=subject)
        )
