"""Joins this host to a cluster with a join string, and keeps the result in the state directory.

``host.key`` identifies the host. ``https-ca.pem`` has the CAs of the servers. ``joined.json`` is written last, and has their
addresses. Each join string is applied once, so a file that stays on the host never brings a replaced CA back.
"""

from __future__ import annotations

import errno
from contextlib import closing, suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path

import msgspec
from msgspec import Struct

from caserver.client.authorities import Authorities
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.files import read_regular, replacing
from caserver.client.join_string import NEW_ONE, JoinString, read_join
from caserver.client.login import HostLogin, host_key
from caserver.client.servers import Servers, is_outage
from caserver.environment import SystemClock, SystemEntropy, epoch_seconds
from caserver.pem import certificates
from caserver.pki.certificates import format_time
from caserver.pki.host_proof import SKEW_MAX, make_proof
from caserver.text_files import Unreadable, read_certificates
from caserver.workload.access import KEY_FILE, Access
from caserver.workload.settings import Settings

_JOINED, _CA_FILE = "joined.json", "https-ca.pem"


class _Joined(Struct, frozen=True):
    servers: tuple[str, ...]
    trust_domain: str
    hosts: tuple[str, ...]  # of all join strings that were applied


def has_joined(state_dir: Path) -> bool:
    """Whether this host has joined; ClientError if the state directory is damaged."""
    return _read(state_dir) is not None


def join(join_file: Path, state_dir: Path, wanted: Settings) -> bool:
    """Join with the string in a file; return False if it was applied before. After a ClientError, the host is as before.

    The string must cover all services in ``wanted``, whose servers replace those in the string. A host that has joined before
    stays with its trust domain, unless ``wanted`` names the new one.
    """
    access = wanted.access
    given, before = read_join(join_file), _read(state_dir, repair=True)
    if before is not None and given.host in before.hosts:
        return False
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
    ca = Servers(
        access.servers or addresses, settings=settings, authorities=Authorities(fingerprints=given.fingerprints)
    )
    ca.check = _trust_domain  # no request goes to a server that has not shown its CA
    try:
        with closing(ca):
            roots = ca.roots()
            found = _trust_domain(roots)
            if found != (expected := wanted.trust_domain or (before.trust_domain if before else found)):
                remedy = f'check the file; to move this host, set trust_domain = "{found}"'
                raise ClientError(f"{join_file} is for the trust domain {found}, not for {expected}", remedy)
            _send(ca, given, join_file, state_dir, _checked_time(roots, given, join_file))
        save_authorities(state_dir, ca.authorities.pems)
        with replacing(state_dir / _JOINED) as file:
            file.write(msgspec.json.encode(_Joined(addresses, found, (*(before.hosts if before else ()), given.host))))
    except OSError as exc:
        raise ClientError(f"cannot write to {state_dir}: {exc.strerror}", "correct that, and try again") from exc
    return True


def joined_access(access: Access, state_dir: Path) -> Access:
    """Add the servers and CAs in the state directory; ClientError if the host has not joined."""
    joined = _read(state_dir)
    if joined is None:
        raise ClientError(f"this host has not joined: there is no {state_dir / _JOINED}", "give it -join-file")
    try:
        pems = tuple(certificates(read_certificates(state_dir / _CA_FILE)))
    except Unreadable as exc:
        if exc.errno != errno.ENOENT:
            raise ClientError(exc.problem, "copy https-ca.pem of the cluster there") from exc
        pems = ()  # the servers have certificates of the operator
    return msgspec.structs.replace(access, servers=access.servers or joined.servers, authorities=pems)


def save_authorities(state_dir: Path, pems: tuple[str, ...]) -> None:
    """Store the CAs of the servers; OSError if that fails."""
    if not pems:
        (state_dir / _CA_FILE).unlink(missing_ok=True)
        return
    with replacing(state_dir / _CA_FILE) as file:
        file.write("".join(pems).encode())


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


def _checked_time(roots: Answer, given: JoinString, join_file: Path) -> int:
    """Return the time of this host; ClientError if it is wrong, or if the join string has expired."""
    now = theirs = epoch_seconds(SystemClock())
    with suppress(ValueError):
        theirs = int(parsedate_to_datetime(roots.headers["Date"]).timestamp())
    if abs(now - theirs) >= SKEW_MAX:
        problem = f"the clock of this host shows {format_time(now)}, that of the server {format_time(theirs)}"
        raise ClientError(problem, "set the clock right, and try again")
    if theirs >= given.expires_at:
        raise ClientError(f"the join string in {join_file} expired at {format_time(given.expires_at)}", NEW_ONE)
    return now


def _send(ca: Servers, given: JoinString, join_file: Path, state_dir: Path, now: int) -> None:
    """Send the secret with a proof of the key. The key is stored first, and stays unless the servers have refused it."""
    used = ClientError(f"the join string in {join_file} was used by another host, or deleted", NEW_ONE)
    new = [each for each in (state_dir / KEY_FILE, state_dir) if not each.exists()]
    proof = make_proof(host_key(state_dir / KEY_FILE, SystemEntropy()), now - 1)  # the first login needs a later one
    body = msgspec.json.encode({"Proof": proof, "JoinToken": given.secret.reveal()})
    try:
        answer = ca.call("POST", HostLogin.path, body=body, anonymous=True)
    except UnexpectedResponse as exc:
        if not is_outage(exc):
            for each in new:
                each.rmdir() if each.is_dir() else each.unlink()
        if exc.status == HTTPStatus.FORBIDDEN and "login was refused" in exc.text:
            raise used from exc
        raise
    if not answer.headers.get("X-Caserver-Host", given.host).startswith(given.host):  # it logged in as before
        raise used
