"""An identity from files that another program renews: the kubelet of a pod, or the workload agent.

Leaf and roots may be in two volumes, which change at different times. So each file is followed alone, and a bad one changes
nothing. Only the content counts, because times of files depend on the wall clock.
"""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.client.foreign_files import NO_ROOT, foreign_files
from caserver.client.leaf import Identities, Leaf, TrustBundle, read_leaf
from caserver.client.model.bundles import Bundles, Partner
from caserver.client.model.chains import Anchors
from caserver.client.model.clocks import Now
from caserver.client.model.leaves import Held, Service, chosen
from caserver.client.model.trust import Stamp
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.usable import library_problem
from caserver.common.files import read_regular
from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import Unreadable, as_text
from caserver.common.text.times import format_time
from caserver.errors import CaserverError
from caserver.pki import tls
from caserver.pki.certificates import extension, load_certificate, named_domains
from caserver.pki.keys import load_private_key

INTERVAL = 0.5  # seconds between two readings
SIZE_MAX = 512 << 10  # bytes of a file; ``read_regular`` returns more than this of a larger one


_log = logging.getLogger("caserver.client")


class _File[Content]:
    """A file in the first of some places that exists. It is parsed only when its content changes."""

    def __init__(self, places: Sequence[Path], parse: Callable[[str], Content]) -> None:
        self._places, self._parse = places, parse
        self._raw: bytes | None = None
        self.path = self._places[0]
        self.content: Content | None = None  # the last good one
        self.problem = ""

    def read(self) -> None:
        """Take the present content, or note why it is unusable."""
        try:
            raw = self._bytes()
        except OSError as exc:
            cause = f"cannot read {self.path} ({exc.strerror})"
            missing = "there is neither {} nor {}".format(*self._places) if self._places[1:] else cause
            self._raw, self.problem = None, missing if isinstance(exc, FileNotFoundError) else cause
            return
        if raw != self._raw:
            self._raw = raw
            try:
                self.content, self.problem = self._parse(_text(raw, self.path)), ""
            except Unreadable as exc:
                self.problem = str(exc)
            except (ValueError, CaserverError, ssl.SSLError) as exc:
                self.problem = f"cannot use {self.path}: {exc}"

    def _bytes(self) -> bytes:
        self.path = self._places[0] if os.path.lexists(self._places[0]) else self._places[-1]
        try:
            return read_regular(Path(os.path.realpath(self.path)))
        except FileNotFoundError:  # the kubelet deletes a version right after it has changed the link
            return read_regular(Path(os.path.realpath(self.path)))


class Directory:
    """Follows the files of one service in a background thread, until it is closed.

    The first leaf decides the trust domain, unless ``trust_domain`` names it.
    """

    def __init__(
        self, path: Path, service: str, trust_domain: str = "", *, interval: float = INTERVAL, runtime: Runtime = SYSTEM
    ) -> None:
        """Read the files, and start the thread that reads them every ``interval`` seconds."""
        self._name, self._trust_domain = service, trust_domain
        self._interval, self._clock = interval, runtime.clock
        self._path = path = path.absolute()
        self._leaf = _File((path / "leaf/combined.pem", path / "combined.pem"), self._own_leaf)
        self._roots = _File((path / "roots/roots.pem", path / "roots.pem"), _read_roots)
        self._foreign: dict[str, _File[tuple[bytes, ...]]] = {}  # by trust domain
        self._service = Service()
        self._changed = runtime.condition()  # guards everything below
        self.identities = Identities()  # the newest snapshot
        self._problem, self._closed = "", False
        self._look()
        runtime.start_thread(self._follow, "caserver directory")

    def wait(self, seen: int, timeout: float | None = None) -> Identities:
        """Return the identities as soon as their version is above ``seen``, or after ``timeout`` seconds the present ones."""
        with self._changed:
            self._changed.wait_for(lambda: self.identities.version > seen or self._closed, timeout)
            return self.identities

    def problem(self, service: str) -> str:
        """Return what is wrong with the files or with the leaf in use; empty if nothing is."""
        with self._changed:
            return self._problem

    def close(self) -> None:
        """End the thread. The identities stay as they are."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _follow(self) -> None:
        while True:
            with self._changed:
                if self._changed.wait_for(lambda: self._closed, self._interval):
                    return
            try:
                self._look()
            except Exception as exc:  # noqa: BLE001 - nothing may end the renewal
                self._publish(self.identities, f"unexpected error: {exc!r}")

    def _look(self) -> None:
        """Read the files, and publish the roots with the leaf that works best."""
        former = self._leaf.content
        self._leaf.read()
        self._roots.read()
        leaf, roots, bundle = self._leaf.content, self._roots.content, self.identities.bundle
        problems = [self._leaf.problem, self._roots.problem, *self._read_foreign()]
        if leaf is not None and leaf is not former:
            self._service = replace(self._service, waiting=Held.of(leaf, Stamp()))
        if leaf is not None and roots is not None:
            found = TrustBundle(leaf.trust_domain, roots)
            if found != bundle and _is_foreign(found, leaf):
                problems.append(f"the roots in {self._roots.path} belong to another trust domain than the leaf")
            else:
                bundle = found
        identities = self.identities
        if bundle is not None:
            now = Now(self._clock.monotonic(), self._clock.now().timestamp())
            self._service = chosen(self._service, Anchors(bundle, bundle, None), now, now.wall)
            used, waiting = self._service.used, self._service.waiting
            problems += [
                self._fault(used, "the leaf in use", now),
                self._fault(waiting, f"the leaf in {self._leaf.path}", now),
            ]
            if used is not None:
                self._trust_domain = bundle.trust_domain
                leaves, bundles = {self._name: used.presented}, self._bundles()
                identities = Identities(identities.version, bundle, leaves, bundles=bundles)
        self._publish(identities, "; ".join(filter(None, problems)))

    def _read_foreign(self) -> list[str]:
        """Read the roots of partners, and return the problems. A partner ends with its file."""
        try:
            paths = foreign_files(self._path)
        except OSError as exc:
            return [f"cannot read {exc.filename} ({exc.strerror})"]
        self._foreign = {name: self._foreign.get(name) or _File([each], _read_any) for name, each in paths.items()}
        for file in self._foreign.values():
            file.read()
        return [each.problem for each in self._foreign.values()]

    def _bundles(self) -> Bundles:
        found = {name: each.content for name, each in self._foreign.items() if name != self._trust_domain}
        return Bundles(partners={name: Partner((self._name,), roots) for name, roots in found.items() if roots})

    def _fault(self, held: Held | None, subject: str, now: Now) -> str:
        """Return why peers would refuse a leaf; empty if they would not."""
        if held is not None and not held.is_valid(now.wall):
            begins, ends = format_time(held.issued.not_before), format_time(held.issued.not_after)
            return f"{subject} is valid only from {begins} to {ends}"
        return "" if held is None or held.is_trusted else f"{subject} leads to no root in {self._roots.path}"

    def _publish(self, identities: Identities, problem: str) -> None:
        with self._changed:
            if self._closed:
                return
            is_news, self._problem = problem != self._problem, problem
            if identities != self.identities:
                self.identities = replace(identities, version=identities.version + 1)
                self._changed.notify_all()
        if is_news:
            _log.warning("%s", problem) if problem else _log.info("the files of %s are usable again", self._name)

    def _own_leaf(self, text: str) -> Leaf:
        """Return the leaf with its key; ValueError unless it is for this service."""
        key, chain = Secret(pem.private_key(text)), pem.certificates(text)
        load_private_key(key)  # ``read_leaf`` does not check the numbers of an RSA key
        for each in chain:
            load_certificate(each)
        leaf = read_leaf("".join(chain), key)
        if leaf.service != self._name:
            raise ValueError(f"the leaf is for service {leaf.service}, not {self._name}")
        if self._trust_domain not in ("", leaf.trust_domain):
            raise ValueError(f"the leaf has the trust domain {leaf.trust_domain}, not {self._trust_domain}")
        if problem := library_problem(leaf):
            raise ValueError(problem)
        tls.client_context(leaf.chain_pem, key, ca_pems=())  # OpenSSL may refuse more
        return leaf


def _text(raw: bytes, path: Path) -> str:
    if len(raw) > SIZE_MAX:
        raise ValueError(f"it is larger than {SIZE_MAX >> 10} KiB")
    text = as_text(raw, path)
    if "-----BEGIN CERTIFICATE-----".startswith(text.strip().rpartition("\n")[2]):  # ``pem`` finds no block there
        raise ValueError("it is cut off in its last line")
    return text


def _read_roots(text: str) -> tuple[bytes, ...]:
    """Return the roots in DER, sorted: the kubelet shuffles them."""
    roots = [*map(load_certificate, pem.certificates(text))]
    for number, root in enumerate(roots, 1):
        constraints = extension(root, x509.BasicConstraints)
        if constraints is None or not constraints.ca:
            raise ValueError(f"certificate {number} is no CA")
    return tuple(sorted(each.public_bytes(Encoding.DER) for each in roots))


def _read_any(text: str) -> tuple[bytes, ...]:
    """Return the certificates in DER. A partner decides which ones are its roots."""
    found = () if text == NO_ROOT else pem.certificates(text)
    return tuple(sorted(load_certificate(each).public_bytes(Encoding.DER) for each in found))


def _is_foreign(bundle: TrustBundle, leaf: Leaf) -> bool:
    """Whether all roots belong to other trust domains. A root of a company names none, and two clusters can share a root."""
    for root in map(x509.load_der_x509_certificate, bundle.roots):
        named = named_domains(root)
        if not named or bundle.trust_domain in named:
            return False
    return not bundle.accepts(leaf)
