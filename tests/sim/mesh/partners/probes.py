"""Programs of one side that ask for JWT-SVIDs, the SPIFFE bundle and health, and their invariants.

* token: a token from an agent is valid, on all hosts of its side and for the named services of the partner.
* published: a key signs only after five minutes in the bundle, unless it is one of the first two.
* ended: a key that a distrust or a new cluster has ended leaves the servers and the hosts of both sides, and never returns.
* leader: a cluster without a leader signs no token.
* sequence: ``spiffe_sequence`` never falls, and differs whenever the keys do.
* reported: ``ready`` shows a link that has failed for a minute, and no problem of a partner after the faults.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Collection
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ec import ECDSA
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_der_public_key

from caserver.client.client import ClientError
from caserver.errors import CaserverError
from caserver.pki.jwt_key import JWTKey
from tests.sim.mesh.host import Host
from tests.sim.mesh.threads import in_thread

if TYPE_CHECKING:
    from tests.sim.mesh.partners.witness import Known
    from tests.sim.mesh.partners.world import Side

_EVERY = (2.0, 12.0)  # seconds between two requests of a kind
_PUBLISHED_FOR = _LIFE = 300  # seconds
_BACKDATED = 30  # seconds, of `iat`
_REPORTED = 60  # seconds


class Probes:
    def __init__(self, world: Side) -> None:
        self._world, self._loop = world, world.loop
        self.keys: tuple[str, ...] = ()  # IDs of the published keys; the first one signs
        self.ended: dict[str, float] = {}  # with the time, as ``MeshLoop.lived``
        self._published: dict[str, tuple[float, float]] = {}  # as ``lived`` and as ``wall``
        self._served: tuple[int, Any] = (0, None)  # the last sequence number, with its keys
        self._may_fall = False
        self._led_at = inf  # ``wall`` at the last look with a leader
        self._failing = (0, inf)  # term, and since when the link has failed in it

    def start(self) -> None:
        for work in (self._ask_an_agent, self._read_bundle, self._read_ready):
            self._world.spawn(self._world.process("probe"), in_thread(self._repeat, work))

    def _repeat(self, work: Callable[[], None]) -> None:
        while True:
            self._world._wait(self._world.noise.uniform(*_EVERY))
            with suppress(ClientError):
                work()

    def _had_wrong_clock(self, within: float = inf) -> bool:
        clocks = (each.clock for each in self._world.cluster.servers.values())
        return any(each.error or self._loop.lived - each.set_at < within for each in clocks)

    # -- keys

    def committed(self, command: Any) -> None:
        issuer, before = self._world.cluster.machine.state.jwt, self.keys
        self.keys = tuple(each.id for each in issuer.published) if issuer else ()
        if command is None:
            self._may_fall = self._had_wrong_clock()
            self.end(self._published)
        if self.keys == before:
            return
        self._world.note(f"== JWT keys {[each[:4] for each in self.keys]}")
        self.end(())
        for each in self.keys:
            self._published.setdefault(each, (self._loop.lived, self._loop.wall))
        if before and self.keys and self._published[before[0]][1] + 1 < (since := self._published[self.keys[0]][1]):
            is_early = self._loop.wall < since + _PUBLISHED_FOR - 1
            if is_early and self._had_wrong_clock(_PUBLISHED_FOR):
                self._world.counts["exempt: a wrong clock has hurried a JWT key"] += 1
            else:
                self._world.check("published", is_early and f"a key signs after {self._loop.wall - since:.0f} s")

    def end(self, keys: Collection[str]) -> None:
        """Note keys that must never be trusted again."""
        self.ended = dict.fromkeys(keys, self._loop.lived) | self.ended
        self._world.check("ended", self.ended.keys() & self.keys and "the servers publish a key that has ended")

    def look(self) -> None:
        world = self._world
        self._led_at = self._loop.wall if world.cluster.leader else self._led_at
        self._note_failing()
        for host in world.hosts:
            if host.agent and host.agent.identities:
                self._check_ended(host, world.witness.known[host])

    def _note_failing(self) -> None:
        world = self._world
        if not (world.link.fails and world.cluster.leader and world.witness.partner):
            self._failing = 0, inf
        elif self._failing[0] != world.cluster.term or self._failing[1] < world.witness.changed_at:
            self._failing = world.cluster.term, self._loop.lived

    def _check_ended(self, host: Host, known: Known) -> None:
        world, bundles = self._world, host.agent.identities.bundles
        ours = {each.id for each in bundles.jwt_keys}
        theirs = {key.id for each in bundles.partners.values() for key in each.jwt_keys}
        since = known.theirs if known.theirs > world.witness.changed_at else -inf
        for keys, ended, heard in ((ours, self.ended, known.ours), (theirs, world.other.probes.ended, since)):
            kept = [each for each in keys & ended.keys() if ended[each] < heard or each in known.dropped]
            world.check("ended", kept and f"{host} trusts the keys {sorted(each[:4] for each in kept)}")
            known.dropped |= (known.keys - keys) & ended.keys() if keys else set()
        known.keys = ours | theirs

    # -- tokens

    def signed(self, body: bytes) -> None:
        """Check an answer of the servers."""
        if not (self._world.cluster.leader or self._had_wrong_clock(_LIFE)):
            is_late = _part(json.loads(body)["Token"], 1)["iat"] + _BACKDATED > self._led_at + 2
            self._world.check("leader", is_late and "a cluster without a leader has signed a token")

    def _ask_an_agent(self) -> None:
        world = self._world
        host = world.noise.choice(world.hosts)
        if host.agent is not None and host.agent.identities:
            world.spawn(host.process, self._get_token(host, world.noise.choice(host.services)))

    async def _get_token(self, host: Host, service: str) -> None:
        world = self._world
        try:
            token = (await host.agent.tokens.get(service, ["shop"])).text.reveal()
        except CaserverError as exc:
            world.note(f"{host}: {exc}")
            world.check("token", world.witness.is_calm and self.keys and f"{host} has none in a calm mesh: {exc}")
            return
        key, claims = _part(token, 0)["kid"], _part(token, 1)
        wanted = f"spiffe://{world.cluster.machine.state.trust_domain}/ns/default/dc/dc1/svc/{service}", ["shop"]
        world.check("token", (claims["sub"], claims["aud"]) != wanted and f"{service} on {host} got {claims}")
        is_timely = claims["iat"] <= self._loop.wall < claims["exp"]
        if not is_timely and self._had_wrong_clock(_LIFE):
            world.counts["exempt: a token has the times of a wrong clock"] += 1
        else:
            world.check("token", not is_timely and f"{host} hands out {claims} at {self._loop.wall:.0f}")
        if key not in self.keys and world.witness.known[host].ours < self.ended.get(key, inf):
            world.counts["exempt: an agent has not heard that a JWT key has ended"] += 1
            return
        for each, known in world.witness.current():
            self._check_token(token, each, each.agent.identities.bundles.jwt_keys, known.ours)
        abroad = world.other.witness
        for each, known in abroad.current():
            for name in (name for name in each.services if abroad.is_named(name, known)):
                keys = [key for found in each.agent.identities.bundles.of([name]).values() for key in found.jwt_keys]
                heard = known.theirs if known.theirs > abroad.changed_at else -inf
                self._check_token(token, f"the partner's {each}", keys, heard)

    def _check_token(self, token: str, host: object, keys: Collection[JWTKey], heard: float) -> None:
        key = _part(token, 0)["kid"]
        is_valid = any(each.id == key and _has_signed(each.der, token) for each in keys)
        if not is_valid and heard < self._published[key][0]:
            self._world.counts["exempt: a host cannot have heard of a JWT key"] += 1
        else:
            self._world.check("token", not is_valid and f"{host} rejects a token of the key {key[:4]}")

    # -- servers

    def _read_bundle(self) -> None:
        world = self._world
        server = world.noise.choice([*world.cluster.servers.values()])
        if not (server.runs and (server.log.state.jwt or server.log.state.federation)):  # it may answer from old data
            return
        bundle = world.operator.call("GET", "/.well-known/spiffe-bundle", at=server.name).json()
        (former, keys), number = self._served, bundle["spiffe_sequence"]
        is_wrong = number < former or (number == former and bundle["keys"] != keys)
        if is_wrong and self._may_fall:
            world.counts["exempt: a new cluster has a lower sequence number after a wrong clock"] += 1
        else:
            world.check("sequence", is_wrong and f"{server.name} serves {number} after {former}")
        self._served = number, bundle["keys"]

    def _read_ready(self) -> None:
        world, failing = self._world, self._failing
        if world.cluster.leader and self._loop.lived > failing[1] + _REPORTED:
            found = world.operator.partner_problems("/v1/status/ready", world.cluster.leader.name)
            self._note_failing()  # the request may have reached a server that has started since the last look
            is_hidden = failing == self._failing and all(each["Code"] != "PartnerBundleStale" for each in found)
            world.check("reported", is_hidden and f"the link has failed for a minute, but ready says {found}")

    def check_recovery(self) -> None:
        world = self._world
        found = world.operator.partner_problems("/v1/operator/autopilot/health")
        world.check("reported", found and f"the faults have ended, but health says {found}")


def _decoded(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def _part(token: str, number: int) -> dict[str, Any]:
    return json.loads(_decoded(token.split(".")[number]))


def _has_signed(key: bytes, token: str) -> bool:
    """Verify ES256 without the code of caserver."""
    content, _, encoded = token.rpartition(".")
    signature = _decoded(encoded)
    numbers = int.from_bytes(signature[:32]), int.from_bytes(signature[32:])
    try:
        load_der_public_key(key).verify(encode_dss_signature(*numbers), content.encode(), ECDSA(SHA256()))
    except InvalidSignature:
        return False
    return True
