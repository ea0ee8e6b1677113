"""The holders of the search. Each has one program with real certificates, and knows the servers only by their API."""

from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property, lru_cache

from caserver.errors import PermissionDenied
from caserver.pki.certificates import describe, is_issued_by, load_certificate
from caserver.pki.csr import make_csr
from caserver.pki.effect_report import HEADER, Obstacle, lasting_name, tag_of_id
from caserver.pki.host_proof import make_proof
from caserver.pki.spiffe import ServiceID
from tests.features.search.cluster import CA, document_of
from tests.testkit.judges.paths import verify_chain
from tests.testkit.rigs.nodes import DATACENTER, split_chain

_RENEW_WITHIN = 36 * 3600  # seconds before the end of a leaf
_LOGIN_EVERY = 1800  # seconds


class Trouble(Enum):
    """Why the program of a connected agent keeps its old files."""

    SLOW = auto()  # the agent has not looked at the roots yet
    RELOAD_FAILS = auto()
    RELOAD_LOADS_NOTHING = auto()  # and there is no check
    PORT_CLOSED = auto()  # the program may still run, on another port
    OTHER_PROTOCOL = auto()  # so the check does not see that the reload loads nothing
    SERVICE_DROPPED = auto()  # from the settings of the agent


_UNSEEN = (Trouble.RELOAD_LOADS_NOTHING, Trouble.PORT_CLOSED, Trouble.OTHER_PROTOCOL, Trouble.SERVICE_DROPPED)


@dataclass(frozen=True)
class Files:
    """A trust bundle and a chain, in PEM."""

    roots: tuple = ()
    chain: tuple = ()  # the leaf first

    def accepts(self, chain, now):
        return verify_chain(chain[0], chain[1:], self.roots, now) is None

    @cached_property
    def root_ids(self):
        return tuple(describe(root).id for root in self.roots)

    @cached_property
    def path(self):
        """The IDs of the roots that have signed a certificate of the chain."""
        return tuple(describe(root).id for link in self.chain for root in self.roots if _has_signed(root, link))


@lru_cache(maxsize=4096)
def _has_signed(issuer, certificate):
    return is_issued_by(load_certificate(certificate), load_certificate(issuer))


@dataclass(frozen=True)
class Leaf:
    pem: str
    root_id: str
    expires_at: int

    @classmethod
    def of(cls, answer, roots):
        pem = split_chain(answer["CertPEM"])[0]
        return cls(pem, roots["ActiveRootID"], describe(pem).not_after)


class Holder:
    """Has a leaf, and a program that uses it."""

    def __init__(self, cluster, name, service):
        self.cluster = cluster
        self.name = name
        self.title = name  # by which an operator dismisses it
        self.service = service
        self.token = ""
        self.leaf = None  # the newest that it has received
        self.loaded = Files()  # by its program
        self.program_runs = True
        self.is_connected = False
        self.trouble = None
        self.told = None  # the last report or order, while the servers remember it
        self.has_called = False  # since the start of the servers
        self.has_failed = False  # by its last report
        # Decisions of the operator. They last until the holder calls again.
        self.is_skipped = False
        self.is_dismissed = False

    @property
    def now(self):
        return int(self.cluster.clock.now().timestamp())

    @property
    def is_in_service(self):
        """Whether its program counts. The servers need not remember a holder beyond its last leaf."""
        return self.program_runs and self.leaf is not None and self.now < self.leaf.expires_at

    @property
    def must_be_awaited(self):
        return self.is_in_service and not (self.is_skipped or self.is_dismissed or self.trouble in _UNSEEN)

    def accepts(self, peer):
        return self.loaded.accepts(peer.loaded.chain, self.cluster.clock.now())

    def note_call(self):
        self.has_called = True
        self.is_skipped = False
        self.is_dismissed = False


class HandFetcher(Holder):
    """Somebody who runs ``caserver cert``: the leaf comes from the cache of a server, and no report follows."""

    async def enrol(self):
        token = await self.cluster.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": self.service}]})
        self.token = token["SecretID"]
        self.title = f"token {token['AccessorID']} on {self.name}"

    async def repair(self):
        if self.is_in_service and self.leaf.root_id != self.cluster.state.active_root.id:
            await self.fetch()

    async def fetch(self):
        target = f"/v1/agent/connect/ca/leaf/{self.service}?holder={self.name}"
        answer = await self.cluster.get(target, token=self.token, headers={"cache-control": "must-revalidate"})
        roots = await self.cluster.get(f"{CA}/roots")
        self.leaf = Leaf.of(answer, roots)
        self.loaded = Files(_bundle(roots), tuple(split_chain(answer["CertPEM"])))
        self.told = Report(self.loaded)
        self.note_call()


@dataclass(frozen=True)
class Report:
    files: Files
    trouble: Trouble | None = None
    obstacle: str = ""
    is_last: bool = False


class Host(Holder):
    """A host that has joined, with a model of its workload agent."""

    def __init__(self, cluster, name, service):
        super().__init__(cluster, name, service)
        self.id = ""
        self.is_connected = True
        self.written = Files()
        self.is_refused = False  # its last order
        self._key = cluster.entropy.private_key("ec", 256)
        self._reporter = lasting_name(name, "")
        self._login_due = 0
        self._servers = None  # the header that asks for reports
        self._last_sent = None

    async def enrol(self):
        invitation = await self.cluster.put("/v1/acl/join-token", {"Services": [self.service], "HostName": self.name})
        self.id = invitation["ID"]
        await self._log_in(invitation["JoinToken"])

    @property
    def has_grant(self):
        return self.service in self.cluster.state.acl.host(self.id).services

    @property
    def is_healthy(self):
        return self.is_connected and self.has_grant and self.trouble is None

    @property
    def loads_unseen(self):
        """Whether it delivers new files to a program that no check looks at."""
        return self.is_connected and self.trouble is Trouble.RELOAD_LOADS_NOTHING

    async def grant(self, service):
        await self.cluster.put(f"/v1/acl/host/{self.id}", {"Services": [service]})

    async def repair(self):
        if not self.has_grant:
            await self.grant(self.service)
        if not self.is_connected:
            self.connect()
        self.trouble = None

    def connect(self):
        """Start the agent, and a program that was off."""
        self.is_connected = True
        self.program_runs = True
        self._last_sent = None

    async def stop(self, *, shuts_down):
        await self._report(is_last=True, shuts_down=shuts_down)
        self.is_connected = False
        self.program_runs = not shuts_down

    async def watch_roots(self):
        """Hold a blocking query, as a connected agent always does."""
        self.note_call()
        query = f"index={self.cluster.state.roots_index}&reporter={self._reporter}"
        await self.cluster.send("GET", f"{CA}/roots?{query}", token=self.token)

    async def follow(self):
        """Do all that is due: log in, order a leaf, deliver the files, and report."""
        reply = await self.cluster.send("GET", f"{CA}/roots")
        if self._login_due <= self.now or self._servers != reply.headers[HEADER]:
            await self._log_in()
            self._servers = reply.headers[HEADER]
            self._last_sent = None
        if self.trouble is Trouble.SLOW:
            return
        if self.trouble is not Trouble.SERVICE_DROPPED:
            roots = document_of(reply)
            await self._renew(roots)
            self._deliver(roots)
        await self._report()

    async def _log_in(self, join_token=""):
        self.cluster.clock.jump(1)  # each proof must be later than the former one
        request = {"Proof": make_proof(self._key, self.now), "JoinToken": join_token}
        self.token = (await self.cluster.put("/v1/acl/join", request, method="POST", token=""))["SecretID"]
        self._login_due = self.now + _LOGIN_EVERY

    async def _renew(self, roots):
        self.is_refused = False
        if self.leaf and self.leaf.root_id == roots["ActiveRootID"] and self.now < self.leaf.expires_at - _RENEW_WITHIN:
            return
        key = self.cluster.entropy.private_key("ec", 256)
        csr = make_csr(key, ServiceID(roots["TrustDomain"], DATACENTER, self.service).uri)
        try:
            answer = await self.cluster.put(f"{CA}/sign?reporter={self._reporter}", {"CSR": csr}, token=self.token)
        except PermissionDenied:
            self.is_refused = True
        else:
            self.leaf = Leaf.of(answer, roots)

    def _deliver(self, roots):
        issuer = next((root for root in roots["Roots"] if root["ID"] == self.leaf.root_id), None)
        chain = (self.leaf.pem, *(issuer["IntermediateCerts"] or ())) if issuer else self.written.chain
        if (files := Files(_bundle(roots), chain)) != self.written:
            self.written = files
        if self.trouble is None:
            self.loaded = self.written

    async def _report(self, *, is_last=False, shuts_down=False):
        """Send a report if it has news. Only an obstacle is repeated."""
        files = self.written if self.trouble in _UNSEEN else self.loaded
        report = Report(files, self.trouble, self._obstacle(), is_last)
        if report == self._last_sent and not report.obstacle:
            return
        services = [] if self.trouble is Trouble.SERVICE_DROPPED else [self._entry(report)]
        document = {
            "Reporter": self._reporter,
            "Services": services,
            "Configured": [entry["Service"] for entry in services],
            "IsLast": is_last,
            "ShutsDown": shuts_down,
        }
        with suppress(PermissionDenied):
            await self.cluster.put(f"{CA}/report", document, token=self.token)
            self._last_sent = report
            self.told = report
            self.has_failed = bool(report.obstacle)
            self.note_call()

    def _obstacle(self):
        if self.trouble is Trouble.RELOAD_FAILS and self.written != self.loaded:
            return Obstacle.COMMAND_FAILED
        return Obstacle.NO_LEAF if self.is_refused else ""

    def _entry(self, report):
        return {
            "Service": self.service,
            "ExpiresAt": self.leaf.expires_at,
            "Roots": [*map(tag_of_id, report.files.root_ids)],
            "Path": [*map(tag_of_id, report.files.path)],
            "Obstacle": report.obstacle,
            "Confirmed": self.trouble not in {Trouble.PORT_CLOSED, Trouble.OTHER_PROTOCOL},
            "Verified": self.trouble not in _UNSEEN,
            "Unchecked": self.trouble in _UNSEEN,
            "PortClosed": self.trouble is Trouble.PORT_CLOSED,
            "OtherProtocol": self.trouble is Trouble.OTHER_PROTOCOL,
        }


def _bundle(roots):
    return tuple(root["RootCert"] for root in roots["Roots"])
