"""Joins this host to a cluster with a join string, and keeps the result in the state directory.

``host.key`` identifies the host, and is new for each join string. ``joined.json`` has the addresses and CAs of the servers.
Each join string is applied once, so a file that stays on the host never brings a replaced CA back.

A joined host also takes a new join string after SIGHUP. The string must name all services of the host; if the join fails,
the host goes on as before. An interrupted join can be repeated with the same string.

A machine string takes the same way, but ``machines.login`` decides whether the machine needs a new key.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

import msgspec
from msgspec import Struct

from caserver.client.authorities import Authorities
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.failures import ConnectionCode, ConnectionFailed
from caserver.client.host_keys import StoredKey, adopt
from caserver.client.host_proofs import Joined, Proofs
from caserver.client.join_file import read_invitation
from caserver.client.login import former_host_hint
from caserver.client.model.answer import are_namesakes
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.server_order import random_start
from caserver.client.servers import Servers
from caserver.client.state_file import read_state
from caserver.common.environment import epoch_seconds
from caserver.common.file_types import exists
from caserver.common.files import read_regular, replacing
from caserver.common.join_string import NEW_ONE, Invitation, JoinString, MachineString
from caserver.common.joining_again import invitation
from caserver.common.text.times import format_time
from caserver.errors import ErrorCode
from caserver.host.workload.access import KEY_FILE, Access, ClocksDiffer, JoinedHost, leaf_hashes
from caserver.host.workload.settings import Settings
from caserver.host.workload.state_claim import state_files
from caserver.pki.ca_list import fingerprint
from caserver.remedies import outside

_JOINED = "joined.json"
_HOST = "X-Caserver-Host"


class SpentString(ClientError):
    """A join string is used, deleted or expired."""


class _Joined(Struct, frozen=True):
    servers: tuple[str, ...]
    authorities: tuple[str, ...]  # PEM; none if the servers have certificates of the operator
    trust_domain: str
    hosts: tuple[str, ...]  # of all join strings that were applied
    fixed: bool = False  # the join string allows no other servers
    inherited: tuple[str, ...] = ()  # as in ``Access``
    ids: dict[str, str] = {}  # item of ``hosts`` -> the ID that this host got, if the join string was for several
    auth_method: str = ""  # of a machine string

    def __post_init__(self) -> None:
        if not (self.servers and self.hosts):
            raise ValueError("a list is empty")
        for each in self.authorities:
            fingerprint(each)  # ValueError if it is damaged

    def id_at(self, place: int) -> str:
        return self.ids.get(self.hosts[place], self.hosts[place])


def has_joined(state_dir: Path) -> bool:
    """Whether this host has joined; ClientError if the state directory is damaged."""
    return _read(state_dir) is not None


def was_applied(given: Invitation, state_dir: Path) -> bool:
    """Whether this host has joined with this string; ClientError if the state directory is closed."""
    return _is_among(given, _read(state_dir, repair=True))


def _is_among(given: Invitation, joins: _Joined | None) -> bool:
    """A join string works only once, but an operator may go back to an earlier machine string."""
    return joins is not None and given.host in (joins.hosts[-1:] if isinstance(given, MachineString) else joins.hosts)


def join(join_file: Path, state_dir: Path, wanted: Settings, runtime: Runtime = SYSTEM) -> Answer | None:
    """Join with the string in a file; return the answer with the first token, or None if the string was applied before.

    The string must cover all services in ``wanted``, whose servers replace those in the string. A host that has joined before
    stays with its trust domain, unless ``wanted`` names the new one. ClientError if the join fails; it can be repeated.
    """
    try:
        return join_with(read_invitation(join_file), str(join_file), state_dir, wanted, runtime)
    except ClientError as exc:
        is_spent = isinstance(exc, SpentString) or not os.path.exists(join_file)  # noqa: PTH110 - never raises
        if is_spent and not os.path.exists(state_dir / _JOINED):  # noqa: PTH110
            exc.remedy = _unless_mistyped(state_dir, exc.remedy)
        raise


def _unless_mistyped(state_dir: Path, remedy: str) -> str:
    """Return the remedy for an empty state directory. After a typo in its path, another join would create a duplicate host."""
    correction = outside(f"correct -state-dir or the setting state_dir, now {state_dir}")
    return str(
        correction.given("if this machine has joined before").otherwise(outside(remedy), "if it needs a new join")
    )


def join_with(
    given: Invitation, source: str, state_dir: Path, wanted: Settings, runtime: Runtime = SYSTEM
) -> Answer | None:
    """Like ``join``, for a string that was read already. ``source`` names its origin in errors."""
    before = _read(state_dir, repair=True)
    if _is_among(given, before):
        return None
    send = _sender(given, source, state_dir, wanted)
    addresses = tuple(f"https://{each}" for each in given.servers)
    settings = replace(wanted.access.client, token=None, https=True, verify=True)
    known = Authorities(fingerprints=given.fingerprints)
    # Hosts begin at different servers.
    start = int(given.host, 16) if isinstance(given, JoinString) else random_start(runtime.entropy)
    ca = Servers(wanted.access.servers or addresses, settings=settings, start=start, authorities=known, runtime=runtime)
    ca.check = _trust_domain  # no request goes to a server that has not shown its CA
    try:
        with closing(ca):
            roots = ca.roots()
            trust_domain = _trust_domain(roots)
            _refuse_other_trust_domain(source, trust_domain, wanted, before)
            _refuse_namesake(source, wanted.state_path, roots)
            key, answer = send(ca, roots)
        pems = ca.authorities.pems if given.fingerprints else ()
        if pems:
            ca.authorities.warn_of_others(settings)
        inherited = _present_leaves(state_dir, wanted.state_path)
        joined = _Joined(addresses, pems, trust_domain, (given.host,), given.fixed, inherited)
        own_id = answer.headers.get("X-Caserver-Member")
        if isinstance(given, MachineString):
            joined, own_id = msgspec.structs.replace(joined, auth_method=given.auth_method), answer.headers.get(_HOST)
        _record(state_dir, joined, key, own_id)
    except ConnectionFailed as exc:
        if exc.code is ConnectionCode.NOT_TLS and not wanted.access.servers:  # a join string has only HTTPS
            exc.remedy = f"{source} names a port without TLS; repeat `caserver invite` with the HTTPS port in -server, or without -server"
        raise
    except OSError as exc:
        raise ClientError(f"cannot write to {state_dir}: {exc.strerror}", "correct that, and try again") from exc
    return answer


def _sender(given: Invitation, source: str, state_dir: Path, wanted: Settings) -> Callable[[Servers, Answer], Joined]:
    """Return the function that joins at checked servers; ClientError if the string does not fit the settings."""
    if isinstance(given, JoinString):
        _require_all_services(source, given, wanted)
        return lambda ca, roots: _send(ca, given, source, state_dir, roots)
    host = wanted.access.credentials
    if not (isinstance(host, JoinedHost) and (jwts := host.jwts)):
        raise ClientError(f"{source} has a machine string, which needs a JWT", "give -jwt-command or -jwt-file, too")
    from caserver.host.workload.machines.login import MachineLogin  # noqa: PLC0415 - few hosts need it

    login = partial(MachineLogin, given.auth_method, jwts, state_dir / KEY_FILE, is_ephemeral=host.departs)
    return lambda ca, _: login(ca.runtime).accepted(partial(ca.call, anonymous=True))


def _require_all_services(source: str, given: JoinString, wanted: Settings) -> None:
    """Refuse a join string that lacks a service of this host. It replaces the former one, so that service would lose its leaves."""
    services = [each.service for each in wanted.workloads]
    if missing := [each for each in services if not {each, each.removesuffix("-sidecar-proxy")} & {*given.services}]:
        correction = outside("correct it in -service or in the workload block").given("if the name is mistyped")
        remedy = correction.otherwise(outside("use the right one"), "if the string was made for another host")
        remedy = remedy.otherwise(invitation(services), "if this host needs all these services")
        problem = f"{source} does not allow {', '.join(missing)}, and it would replace any former one"
        raise ClientError(f"{problem}; it allows only {', '.join(given.services)}", str(remedy))


def _refuse_other_trust_domain(source: str, found: str, wanted: Settings, before: _Joined | None) -> None:
    """Keep a wrong file from moving this host to another cluster. Only the setting ``trust_domain`` allows a move."""
    expected = wanted.trust_domain or (before.trust_domain if before else found)
    if found != expected:
        remedy = f'check the file; to move this host, set trust_domain = "{found}"'
        raise ClientError(f"{source} is for the trust domain {found}, not for {expected}", remedy)


def _record(state_dir: Path, joined: _Joined, key: StoredKey, own_id: str | None) -> None:
    """Store a join and its key, together with the history of the earlier joins. ``own_id`` is as in ``_Joined.ids``."""
    (host,) = joined.hosts
    with _locked(state_dir):
        before = _read(state_dir, repair=True)  # another process may have joined meanwhile
        hosts, ids = (before.hosts, before.ids) if before else ((), {})
        hosts = (*(each for each in hosts if each != host), host)
        if own_id:
            ids = ids | {host: own_id}
        _write(state_dir, msgspec.structs.replace(joined, hosts=hosts, ids=ids), key)


def _present_leaves(state_dir: Path, state_file: Path) -> tuple[str, ...]:
    """Name the leaves of all agents of this host. After a join, none may keep a key that a copy of the machine has."""
    return tuple(name for file in state_files(state_dir, state_file) for name in leaf_hashes(read_state(file)))


def record_return(state_dir: Path, state_file: Path, answer: Answer) -> None:
    """Store that a running machine has joined again with a JWT; OSError or ClientError. Its present leaves are then due."""
    with _locked(state_dir):
        if (joined := _read(state_dir, repair=True)) is not None:
            ids = joined.ids | {joined.hosts[-1]: answer.headers.get(_HOST, "")}
            _write(
                state_dir, msgspec.structs.replace(joined, ids=ids, inherited=_present_leaves(state_dir, state_file))
            )


def host_id(state_dir: Path) -> str | None:
    """Return the ID of this host; None if it has not joined."""
    joined = _read(state_dir)
    return joined.id_at(-1) if joined else None


def former_host(state_dir: Path) -> str:
    """Return what to tell the operator after a join; empty after the first one."""
    joined = _read(state_dir)
    is_other = joined and len(joined.hosts) > 1 and not joined.id_at(-1).startswith(joined.id_at(-2))
    return former_host_hint(joined.id_at(-2)) if joined and is_other else ""


def joined_access(access: Access, state_dir: Path) -> Access:
    """Add the servers and CAs in the state directory; ClientError if the host has not joined."""
    joined = _read(state_dir)
    if joined is None:
        remedy = _unless_mistyped(state_dir, "give it -join-file")
        raise ClientError(f"this host has not joined: there is no {state_dir / _JOINED}", remedy)
    servers, follows = access.servers or joined.servers, not (access.servers or joined.fixed)
    return msgspec.structs.replace(
        access,
        servers=servers,
        authorities=joined.authorities,
        host=joined.hosts[-1],
        follows=follows,
        inherited=joined.inherited,
        auth_method=joined.auth_method,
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


def _write(state_dir: Path, joined: _Joined, key: StoredKey | None = None) -> None:
    """A full disk fails before the key changes. After a crash between both files, the next join finds the new key."""
    with replacing(state_dir / _JOINED, is_own=_is_joined) as file:
        file.write(msgspec.json.format(msgspec.json.encode(joined)) + b"\n")
        file.flush()
        if key is not None:
            adopt(state_dir / KEY_FILE, key, had_joined=_read(state_dir, repair=True) is not None)


def _is_joined(data: bytes) -> bool:
    try:
        msgspec.json.decode(data, type=_Joined)
    except ValueError:
        return False
    return True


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


def _refuse_namesake(source: str, state_file: Path, roots: Answer) -> None:
    """Keep the key and the servers of this host if the agent would refuse the new CA."""
    ours, found = read_state(state_file).trust, _trust_domain(roots)
    if (
        ours
        and ours.trust_domain == found
        and are_namesakes(found, ours.origin, roots.headers.get("X-Caserver-Origin", ""))
    ):
        remedy = (
            f"check the file; to move this host, stop the agent, and delete {state_file} and the files of its services"
        )
        raise ClientError(f"{source} is for another CA with the same trust domain {found}", remedy)


def _send(ca: Servers, given: JoinString, source: str, state_dir: Path, roots: Answer) -> Joined:
    """Return the key that the servers have accepted for the join string, and their answer."""
    proofs = Proofs(partial(ca.call, anonymous=True), ca.runtime.clock)
    new_directories = [each for each in (state_dir, *state_dir.parents) if not exists(each)]  # for the pending key
    key_file, secret = state_dir / KEY_FILE, given.secret.reveal()
    now = theirs = epoch_seconds(ca.runtime.clock)
    with suppress(ValueError):
        theirs = int(parsedate_to_datetime(roots.headers["Date"]).timestamp())
    try:
        if min(now, theirs) >= given.expires_at:  # one clock alone may be wrong
            found = proofs.resume(key_file, secret, given.host)
        else:
            found = proofs.join(key_file, secret, ca.runtime.entropy, given.host)
    except UnexpectedResponse as exc:
        if exc.code is not ErrorCode.UNTIMELY_PROOF:
            raise
        raise ClocksDiffer(proofs.clocks or str(exc), "set the wrong clock right, and try again") from exc
    if found is not None:
        return found
    with suppress(OSError):
        for each in new_directories:
            each.rmdir()
    expired = f"expired at {format_time(given.expires_at)}"
    lost = "" if exists(key_file) else f", or this host has lost its key {key_file}"
    fate = expired if theirs >= given.expires_at else f"was used by another host, or deleted{lost}"
    if proofs.clocks:
        raise ClocksDiffer(
            f"the join string in {source} was refused, and {proofs.clocks}",
            f"set the wrong clock right; if that does not help, {NEW_ONE}",
        )
    raise SpentString(f"the join string in {source} {fate}", NEW_ONE)
