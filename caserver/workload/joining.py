"""Joins this host to a cluster with a join string, and keeps the result in the state directory.

``host.key`` identifies the host. ``joined.json`` has the addresses and CAs of the servers.
Each join string is applied once, so a file that stays on the host never brings a replaced CA back.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from pathlib import Path

import msgspec
from msgspec import Struct

from caserver.client.authorities import Authorities
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.files import read_regular, replacing
from caserver.client.join_string import NEW_ONE, JoinString, read_join
from caserver.client.login import HostLogin, host_key
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import Servers
from caserver.environment import Clock, epoch_seconds
from caserver.pki.ca_list import fingerprint
from caserver.pki.certificates import format_time
from caserver.pki.host_proof import SKEW_MAX, make_proof
from caserver.workload.access import KEY_FILE, Access
from caserver.workload.settings import Settings

_JOINED = "joined.json"


class _Joined(Struct, frozen=True):
    servers: tuple[str, ...]
    authorities: tuple[str, ...]  # PEM; none if the servers have certificates of the operator
    trust_domain: str
    hosts: tuple[str, ...]  # of all join strings that were applied
    fixed: bool = False  # the join string allows no other servers

    def __post_init__(self) -> None:
        if not (self.servers and self.hosts):
            raise ValueError("a list is empty")
        for each in self.authorities:
            fingerprint(each)  # ValueError if it is damaged


def has_joined(state_dir: Path) -> bool:
    """Whether this host has joined; ClientError if the state directory is damaged."""
    return _read(state_dir) is not None


def join(join_file: Path, state_dir: Path, wanted: Settings, runtime: Runtime = SYSTEM) -> Answer | None:
    """Join with the string in a file; return the answer with the first token, or None if the string was applied before.

    The string must cover all services in ``wanted``, whose servers replace those in the string. A host that has joined before
    stays with its trust domain, unless ``wanted`` names the new one. ClientError if the join fails; it can be repeated.
    """
    access = wanted.access
    given, before = read_join(join_file), _read(state_dir, repair=True)
    if before is not None and given.host in before.hosts:
        return None
    services = [each.service for each in wanted.workloads]
    if missing := [each for each in services if not {each, each.removesuffix("-sidecar-proxy")} & {*given.services}]:
        remedy = (
            f"name all services of this host: caserver acl join-token create -service={' -service='.join(services)}"
        )
        raise ClientError(
            f"{join_file} does not allow {', '.join(missing)}, and it would replace any former one", remedy
        )
    addresses = tuple(f"https://{each}" for each in given.servers)
    settings = replace(access.client, token=None, https=True, verify=True)
    known, start = Authorities(fingerprints=given.fingerprints), int(given.host, 16)  # hosts begin at different servers
    ca = Servers(access.servers or addresses, settings=settings, start=start, authorities=known, runtime=runtime)
    ca.check = _trust_domain  # no request goes to a server that has not shown its CA
    try:
        with closing(ca):
            roots = ca.roots()
            found = _trust_domain(roots)
            if found != (expected := wanted.trust_domain or (before.trust_domain if before else found)):
                remedy = f'check the file; to move this host, set trust_domain = "{found}"'
                raise ClientError(f"{join_file} is for the trust domain {found}, not for {expected}", remedy)
            _check_time(roots, given, join_file, runtime.clock)
            answer = _send(ca, given, join_file, state_dir)
        pems = ca.authorities.pems if given.fingerprints else ()
        with _locked(state_dir):
            _write(
                state_dir, _Joined(addresses, pems, found, (*(before.hosts if before else ()), given.host), given.fixed)
            )
    except OSError as exc:
        raise ClientError(f"cannot write to {state_dir}: {exc.strerror}", "correct that, and try again") from exc
    return answer


def joined_access(access: Access, state_dir: Path) -> Access:
    """Add the servers and CAs in the state directory; ClientError if the host has not joined."""
    joined = _read(state_dir)
    if joined is None:
        raise ClientError(f"this host has not joined: there is no {state_dir / _JOINED}", "give it -join-file")
    servers, follows = access.servers or joined.servers, not (access.servers or joined.fixed)
    return msgspec.structs.replace(
        access, servers=servers, authorities=joined.authorities, host=joined.hosts[-1], follows=follows
    )


def save_learned(state_dir: Path, host: str, learned: Mapping[str, tuple[str, ...]]) -> None:
    """Store other ``servers`` or ``authorities``, unless a join string has replaced ``host``; OSError or ClientError."""
    with _locked(state_dir):
        joined = _read(state_dir, repair=True)
        if joined is not None and joined.hosts[-1] == host:
            _write(state_dir, msgspec.structs.replace(joined, **learned))


@contextmanager
def _locked(state_dir: Path) -> Iterator[None]:
    """Exclude other writers, such as ``caserver install`` beside a running agent."""
    descriptor = os.open(state_dir, os.O_RDONLY)
    try:
        with suppress(OSError):  # NFS cannot lock a directory
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _write(state_dir: Path, joined: _Joined) -> None:
    with replacing(state_dir / _JOINED) as file:
        file.write(msgspec.json.format(msgspec.json.encode(joined)) + b"\n")


def _read(state_dir: Path, *, repair: bool = False) -> _Joined | None:
    file = state_dir / _JOINED
    try:
        return msgspec.json.decode(read_regular(file, own=True), type=_Joined)
    except FileNotFoundError:
        return None
    except OSError as exc:
        raise ClientError(f"cannot read {file}: {exc.strerror}", "run this as the user that joined") from exc
    except ValueError as exc:
        if repair:
            return None
        raise ClientError(f"{file} is damaged", "give this host a new join string") from exc


def _trust_domain(roots: Answer) -> str:
    try:
        return str(roots.json()["TrustDomain"])
    except (TypeError, KeyError) as exc:
        raise ClientError("the server answered something else than roots; is it a caserver?") from exc


def _check_time(roots: Answer, given: JoinString, join_file: Path, clock: Clock) -> None:
    """Raise ClientError if the clock of this host is wrong, or if the join string has expired."""
    now = theirs = epoch_seconds(clock)
    with suppress(ValueError):
        theirs = int(parsedate_to_datetime(roots.headers["Date"]).timestamp())
    if abs(now - theirs) >= SKEW_MAX:
        problem = f"the clock of this host shows {format_time(now)}, that of the server {format_time(theirs)}"
        raise ClientError(problem, "set the clock right, and try again")
    if theirs >= given.expires_at:
        raise ClientError(f"the join string in {join_file} expired at {format_time(given.expires_at)}", NEW_ONE)


def _send(ca: Servers, given: JoinString, join_file: Path, state_dir: Path) -> Answer:
    """Send the secret with a proof of the key. The key is stored first, and stays unless the servers have refused it."""
    new = [each for each in (state_dir / KEY_FILE, state_dir) if not each.exists()]
    key = host_key(state_dir / KEY_FILE, ca.runtime.entropy)
    # The next login needs a later proof. So does the second attempt: after a lost answer, the next server sees a replay.
    for age in (1, 0):
        proof = make_proof(key, epoch_seconds(ca.runtime.clock) - age)
        body = msgspec.json.encode({"Proof": proof, "JoinToken": given.secret.reveal()})
        try:
            answer = ca.call("POST", HostLogin.path, body=body, anonymous=True)
        except UnexpectedResponse as exc:
            if "login was refused" not in exc.text:
                raise
        else:
            if answer.headers.get("X-Caserver-Host", given.host).startswith(given.host):
                return answer
            break  # the host has logged in as before
    for each in new:
        each.rmdir() if each.is_dir() else each.unlink()
    raise ClientError(f"the join string in {join_file} was used by another host, or deleted", NEW_ONE)
