"""Elects the one signer that keeps the Secrets, with a Lease.

The election alone would not stop a signer that was frozen, and wakes up with old roots. So a signer first reads a Secret, then
renews the Lease, and then writes the Secret only if it is unchanged. Any write of a successor makes one of these steps fail.

The Lease also has the memory of the roots. A tenant who can edit a Secret must not choose the roots of other Secrets.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from http import HTTPStatus
from math import inf

import msgspec
from msgspec.structs import replace

from caserver.client.model.trust import Trust
from caserver.common.awaiting import wait_at_most, within
from caserver.host.signer.api import KubernetesError, decoded
from caserver.host.signer.objects import stamp
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.published import ANNOTATION, lacks_withdrawals
from caserver.host.signer.tls_secrets.objects import LeaseObject

NAME = "caserver-signer"
# Seconds; the first three are the defaults of the controllers of Kubernetes.
LASTS = 15  # for which another signer must see an unchanged Lease
_HELD = 10.0  # after the beginning of a renewal
EVERY = 2.0
_GATHER = 0.1  # between two renewals, at least
_ATTEMPT = 4.0  # for one renewal, so that a hanging connection does not cost the Lease
_OFFERED = "caserver.internal/offered"
_GROUP = "coordination.k8s.io/v1"


class Lease:
    """The Lease in the namespace of the signer."""

    def __init__(self, dependencies: Dependencies) -> None:
        self._kubernetes = dependencies.kubernetes
        self._clock = dependencies.clock
        self._list_path = f"/apis/{_GROUP}/namespaces/{dependencies.settings.endpoint.namespace}/leases"
        self._identity = f"{socket.gethostname()}_{dependencies.entropy.bytes(8).hex()}"
        self._stored: LeaseObject | None = None
        self._changed_at = -inf  # monotonic; when this signer first saw that version
        self._held_until = -inf  # monotonic
        self._wanted = asyncio.Event()  # a writer waits for a renewal
        self._renewed = asyncio.Event()  # the next renewal sets it
        self.trust: Trust | None = None  # the holder sets it, and each renewal stores it
        self.is_offered = (
            False  # the same; the holder has lost the servers, and goes on only if no other signer has them
        )

    def is_held(self) -> bool:
        """Return whether no other signer can hold the Lease now. Any thread may ask."""
        return self._clock.monotonic() < self._held_until

    async def is_free(self) -> bool:
        """Read the Lease, and return whether this signer may take it; KubernetesError."""
        await self._read()
        if self._stored is None:
            return True
        self._recall(self._stored)
        is_expired = self._clock.monotonic() >= self._changed_at + LASTS
        is_offered = self._stored.metadata.annotations.get(_OFFERED) == "true"
        return self._holder in {"", self._identity} or is_expired or is_offered

    async def take(self) -> bool:
        """Take a Lease that ``is_free``; False if it has changed since."""
        self.is_offered = False
        return await self._write(self._identity)

    async def keep(self, part: Part) -> None:
        """Renew the Lease, and return when another signer has it. ``part`` gets a failure that lasts.

        A late renewal only delays writes and reports. If it ended the work, an overload would cause all lists and checks again.
        """
        while True:
            await self._clock.sleep(_GATHER)
            await wait_at_most(self._clock, EVERY, self._wanted.wait())
            self._wanted.clear()
            renewed = self._renewed
            self._renewed = asyncio.Event()
            if not await self._renew(part):
                self._held_until = -inf
                return
            renewed.set()

    async def confirm(self) -> None:
        """Wait for a renewal that begins after this call, while ``keep`` runs."""
        self._wanted.set()
        await self._renewed.wait()

    async def release(self) -> None:
        """Let another signer take over at once, if that is quick."""
        was_held = self.is_held()
        self._held_until = -inf
        with suppress(KubernetesError, TimeoutError):
            if was_held:
                await within(self._clock, _ATTEMPT, self._write_as_holder(""))

    @property
    def _holder(self) -> str:
        return self._stored.spec.holder_identity if self._stored else ""

    async def _renew(self, part: Part) -> bool:
        while True:
            try:
                limit = _ATTEMPT if self.is_held() else LASTS
                is_own = await within(self._clock, limit, self._write_as_holder(self._identity))
            except (KubernetesError, TimeoutError) as exc:
                if not self.is_held():
                    part.fails(f"the Lease cannot be renewed: {str(exc) or 'no answer in time'}")
                await self._clock.sleep(EVERY / 2)
            else:
                part.works()
                return is_own

    async def _write_as_holder(self, holder: str) -> bool:
        """Write the Lease unless another signer has it. A conflict may also come from a lost answer, or a new label."""
        while self._holder == self._identity:
            if await self._write(holder):
                return True
            await self._read()
        return False

    async def _read(self) -> None:
        found = await self._kubernetes.find(f"{self._list_path}/{NAME}", LeaseObject)
        if found != self._stored:
            self._stored = found
            self._changed_at = self._clock.monotonic()

    def _recall(self, stored: LeaseObject) -> None:
        """Take the memory in the Lease, unless it lacks a withdrawal that this signer knows."""
        with suppress(KeyError, ValueError):
            found = msgspec.json.decode(stored.metadata.annotations[ANNOTATION], type=Trust)
            if self.trust is None or not lacks_withdrawals(found, self.trust):
                self.trust = found

    async def _write(self, holder: str) -> bool:
        """Return False if somebody else has written or deleted the Lease meanwhile."""
        began = self._clock.monotonic()
        stored = self._stored
        target = ("PUT", f"{self._list_path}/{NAME}") if stored else ("POST", self._list_path)
        try:
            self._stored = decoded(await self._kubernetes.write(*target, self._document(holder)), LeaseObject)
        except KubernetesError as exc:
            if exc.status == HTTPStatus.CONFLICT or (stored and exc.status == HTTPStatus.NOT_FOUND):
                return False
            raise
        self._held_until = began + _HELD if holder else -inf
        return True

    def _document(self, holder: str) -> dict[str, object]:
        own = {ANNOTATION: msgspec.json.encode(replace(self.trust, stamps={})).decode()} if self.trust else {}
        own[_OFFERED] = str(self.is_offered).lower()
        metadata: dict[str, object] = {"name": NAME, "annotations": own}
        if self._stored is not None:
            former = self._stored.metadata
            # Without the UID, an update would create a deleted Lease again.
            metadata |= {"resourceVersion": former.resource_version, "uid": former.uid, "labels": former.labels}
            metadata["annotations"] = former.annotations | own
        time = self._kubernetes.transport.time()
        renewed = f"{stamp(time).removesuffix('Z')}.{int(time % 1 * 1e6):06}Z"
        spec = {"holderIdentity": holder, "leaseDurationSeconds": LASTS, "renewTime": renewed}
        return {"apiVersion": _GROUP, "kind": "Lease", "metadata": metadata, "spec": spec}
