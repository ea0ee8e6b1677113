"""The CSR with which an external CA certifies a key of this cluster.

The signature may take weeks, so the key waits in the state, apart from any change. Its activation removes it there.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog

from caserver.acl.permissions import Caller
from caserver.authority.ca_keys import NONCE_BYTES
from caserver.authority.exclusive_tasks import ExclusiveTasks
from caserver.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.errors import NotFound, NotInitialized
from caserver.internode.keyring import Keyring
from caserver.operations.ca import CSRMade, MakeCSR
from caserver.pki.certificates import intermediate_common_name, make_intermediate_csr
from caserver.pki.keys import pkcs8_pem, public_key_der
from caserver.state.commands import SetPendingKey
from caserver.state.log import Log, commit
from caserver.state.model import CAState, PendingKey
from caserver.state.sealing import PENDING_KEY_PURPOSE

_log = structlog.get_logger("caserver.authority.signing_request")


class SigningRequest:
    """Creates and discards the CSR, on the leader."""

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
        if state.pending_key and not request.discard:
            return CSRMade(state.pending_key.csr)
        key = None if request.discard else await self._new_key(state)
        await commit(self._log, SetPendingKey(caller.request_id, epoch_seconds(self._clock), key))
        _log.info("CSR discarded" if key is None else "CSR created", source=caller.source)
        return CSRMade("" if key is None else key.csr)

    async def _new_key(self, state: CAState) -> PendingKey:
        if state.configuration is None or state.trust_domain is None:
            raise NotInitialized("the CA is not initialized yet; try again in a moment")
        effective = state.configuration.stored.effective
        key = await self._workers.run(self._entropy.private_key, effective.private_key_type, effective.private_key_bits)
        name = intermediate_common_name(state.cluster_id or "", self._entropy.bytes(16))
        csr = await self._workers.run(
            partial(make_intermediate_csr, key, trust_domain=state.trust_domain, common_name=name)
        )
        nonce = self._entropy.bytes(NONCE_BYTES)
        sealed = self._keyring.seal(pkcs8_pem(key).reveal().encode(), purpose=PENDING_KEY_PURPOSE, nonce=nonce)
        return PendingKey(sealed, public_key_der(key.public_key()), csr)
