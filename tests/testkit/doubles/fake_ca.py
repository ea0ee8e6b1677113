"""A small certificate authority behind the HTTP API, for tests of its clients: roots with blocking queries, and signing.

Several servers can share one ``FakeCA``. It signs with the keys of ``tests/testkit/keys``, so a test needs no cluster.
"""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import msgspec
from msgspec.structs import replace

from caserver.common.environment import Clock, SystemClock
from caserver.pki import effect_report
from caserver.pki.certificates import LeafTemplate, describe
from caserver.pki.csr import read_csr
from caserver.pki.dns_names import dns_names
from caserver.pki.leaf_der import LeafSigner
from tests.testkit.builders.mesh import DATACENTER, TRUST_DOMAIN, crossed, root
from tests.testkit.keys import private_key
from tests.testkit.waiting import HANG_LIMIT

LOOPBACK = "127.0.0.1"
GRANTS = "/v1/connect/ca/grants"
REPORT = effect_report.PATH
ROOTS = "/v1/connect/ca/roots"
SIGN = "/v1/connect/ca/sign"


@dataclass(frozen=True, slots=True)
class Refusal:
    """An answer other than 200."""

    status: int
    text: str
    headers: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class Root:
    key_name: str
    pem: str
    intermediates: list[str] = field(default_factory=list)
    created: int = 10  # index


class FakeCA:
    """State of the CA. Every change wakes the blocking queries."""

    def __init__(self, clock: Clock | None = None, *, trust_domain: str = TRUST_DOMAIN, origin: str = "") -> None:
        self.trust_domain, self.origin = trust_domain, origin
        self.delay = 0.0  # seconds before each answer
        self.clock = clock or SystemClock()
        self.changed = threading.Condition()
        self.index = 10
        self.ttl = timedelta(hours=72)
        self.window = 30  # seconds
        self.domains: tuple[str, ...] = ()  # of the DNS names of leaves
        self.revisions: dict[str, str] = {}  # of the grants, by service
        self.key_types: dict[str, str] = {}  # the same
        self.before_order: Callable[[], object] = lambda: None  # runs when CSRs have arrived
        self.refusals: dict[str, Refusal] = {}  # by path
        self.routes: dict[str, Callable[[bytes, str], bytes | Refusal]] = {GRANTS: self._grants}  # get body and token
        self.signs_for: dict[str, str] = {}  # service -> the one whose leaf it gets
        self.denied: dict[str, str] = {}  # service -> error
        self.asked: list[tuple[str, str, str]] = []  # method, path with query, token
        self.orders: list[list[str]] = []  # services of each signing request
        self.roots = [Root("ec-256", root("ec-256", start=self.clock.now()))]
        self.headers: dict[str, str] = {}  # of every answer
        self.keeps_connections = False  # otherwise it closes each one after its answer, without a warning
        self.opened = self.closed = 0  # connections
        self.reports: list[effect_report.Report] = []
        self._serial = 0

    def rotate(self, key_name: str = "ec-384", *, keep: bool = True) -> None:
        """Activate a new root; without ``keep``, withdraw the former ones."""
        now, former = self.clock.now(), self.roots[-1]
        pem = root(key_name, start=now)
        cross_signed = crossed(pem, old=former.pem, old_key=former.key_name, start=now)
        with self.changed:
            self.roots = [
                *(self.roots if keep else ()),
                Root(key_name, pem, [cross_signed] if keep else [], self.index + 1),
            ]
            self.index += not keep  # a withdrawal is a second change
            self.wake()

    def wake(self) -> None:
        """Answer all blocking queries, as after a change."""
        with self.changed:
            self.index += 1
            self.changed.notify_all()

    def take_reports(self, header: str = "1") -> None:
        """Take reports, unlike an older server. Another ``header`` asks for all of them again."""
        with self.changed:
            self.routes[REPORT], self.headers[effect_report.HEADER] = self._report, header
            self.wake()

    def _report(self, body: bytes, _token: str) -> bytes:
        self.reports.append(msgspec.json.decode(body, type=effect_report.Report))
        return b""

    def reported(self, service: str = "web", **members: object) -> effect_report.ServiceReport:
        """Wait until the last report for a service has these members."""

        def last() -> effect_report.ServiceReport | None:
            found = [each for report in self.reports for each in report.services if each.service == service]
            return found[-1] if found and all(getattr(found[-1], k) == v for k, v in members.items()) else None

        with self.changed:
            found = self.changed.wait_for(last, HANG_LIMIT)
        assert found, (members, self.reports)
        return found

    def tags(self) -> tuple[str, ...]:
        """Return the names of the roots in reports, the active one first."""
        return tuple(effect_report.tag_of_id(describe(each.pem).id) for each in reversed(self.roots))

    def shorten(self) -> None:
        """Let leaves carry no cross-signed certificate any more."""
        with self.changed:
            self.roots[-1].intermediates = []
            self.wake()

    def withdraw(self) -> None:
        """Remove the former roots."""
        with self.changed:
            self.roots = self.roots[-1:]
            self.shorten()

    def await_request(self, path: str, count: int = 1) -> None:
        """Wait until ``count`` requests for ``path`` have arrived."""
        with self.changed:
            assert self.changed.wait_for(lambda: sum(path in each[1] for each in self.asked) >= count, HANG_LIMIT), (
                self.asked
            )

    @contextmanager
    def connection(self) -> Iterator[None]:
        with self.changed:
            self.opened += 1
        try:
            yield
        finally:
            with self.changed:
                self.closed += 1
                self.changed.notify_all()

    def roots_document(self) -> dict[str, Any]:
        return {
            "ActiveRootID": describe(self.roots[-1].pem).id,
            "TrustDomain": self.trust_domain,
            "Roots": [
                {
                    "ID": describe(each.pem).id,
                    "RootCert": each.pem,
                    "IntermediateCerts": each.intermediates or None,
                    "SigningKeyID": describe(each.pem).signing_key_id,
                    "Active": each is self.roots[-1],
                    "CreateIndex": each.created,
                    "ModifyIndex": self.index,
                }
                for each in self.roots
            ],
        }

    def change_grant(self, service: str) -> None:
        with self.changed:
            self.revisions[service] = self.headers["X-Caserver-Grants"] = str(self.index)
            self.wake()

    def grant_of(self, service: str) -> dict[str, str]:
        key_type = {"KeyType": self.key_types[service]} if service in self.key_types else {}
        return {"Service": service, "Revision": self.revisions.get(service, ""), **key_type}

    def _grants(self, body: bytes, _token: str) -> bytes:
        return json.dumps([*map(self.grant_of, json.loads(body)["Services"])]).encode()

    def sign(self, csrs: list[str]) -> list[dict[str, Any]]:
        self.before_order()
        named = [read_csr(csr, trust_domain=self.trust_domain, datacenter=DATACENTER) for csr in csrs]
        self.orders.append([each.service_id.service for each in named])
        now, active = self.clock.now(), self.roots[-1]
        results: list[dict[str, Any]] = []
        for each in named:
            service = each.service_id.service
            if error := self.denied.get(service):
                results.append({"Error": error, "Status": 403})
                continue
            self._serial += 1
            begins, ends = now - timedelta(minutes=1), now + self.ttl
            template = LeafTemplate(
                spiffe_uri=replace(each.service_id, service=self.signs_for.get(service, service)).uri,
                public_key=each.proven_key(),
                serial=2**126 + self._serial,
                not_before=int(begins.timestamp()),
                not_after=int(ends.timestamp()),
                dns_names=dns_names(service, self.domains),
            )
            leaf = LeafSigner(active.pem, private_key(active.key_name)).sign(template)
            results.append({"CertPEM": leaf + "".join(active.intermediates), **self.grant_of(service)})
        return results


@contextmanager
def serving(ca: FakeCA, tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Serve the API of ``ca``, and return the address. At the end, blocking queries lose their connection."""
    stopping = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def handle(self) -> None:
            with ca.connection():
                super().handle()

        def _answer(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.close_connection = not ca.keeps_connections
            stopping.wait(ca.delay)
            parts = urlsplit(self.path)
            with ca.changed:
                ca.asked.append((self.command, self.path, self.headers.get("X-Consul-Token", "")))
                ca.changed.notify_all()
                if refusal := ca.refusals.get(parts.path):
                    self._send(refusal.status, refusal.text.encode(), refusal.headers)
                elif parts.path == ROOTS:
                    query = {"index": "0", "wait": "300s", **dict(parse_qsl(parts.query))}
                    index, seconds = int(query["index"]), float(query["wait"].removesuffix("s"))
                    is_timed = isinstance(ca.clock, SystemClock)  # a manual clock does not run by itself
                    ca.changed.wait_for(lambda: stopping.is_set() or ca.index > index, seconds if is_timed else None)
                    self.close_connection |= stopping.is_set()
                    if not stopping.is_set():
                        self._send(200, json.dumps(ca.roots_document()).encode())
                elif route := ca.routes.get(parts.path):
                    result = route(body, self.headers.get("X-Consul-Token", ""))
                    self._send(*((200, result) if isinstance(result, bytes) else (result.status, result.text.encode())))
                else:
                    self._send(200, json.dumps(ca.sign(json.loads(body)["CSRs"])).encode())

        do_GET = do_POST = do_PUT = _answer  # noqa: N815 - http.server looks for these names

        def _send(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
            self.send_response_only(status)
            own = {
                "Date": format_datetime(ca.clock.now(), usegmt=True),
                "X-Consul-Index": str(ca.index),
                "X-Caserver-Datacenter": DATACENTER,
                "X-Caserver-Reissue-Window": str(ca.window),
                "X-Caserver-Leaf-Domains": ",".join(ca.domains),
                "X-Caserver-Origin": ca.origin,
            }
            for name, value in {**own, **ca.headers, **(headers or {}), "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class names it so
            pass

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True) if tls else server.socket
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://{LOOPBACK}:{server.server_address[1]}"
        finally:
            with ca.changed:
                stopping.set()
                ca.changed.notify_all()
            server.shutdown()
