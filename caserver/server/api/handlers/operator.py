"""Handlers of ``/v1/operator`` and ``/v1/status``: servers, leader, health and readiness."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from http import HTTPStatus

from msgspec.structs import replace

from caserver.common.awaiting import first
from caserver.common.former_sentences.health import details_in
from caserver.common.net import error_headers
from caserver.common.net.host_port import PORT_MAX, host_port
from caserver.errors import CaserverError, ErrorCode, InvalidRequest, NoLeader, NotFound
from caserver.health.codes import row_of
from caserver.health.fault_checks import plain_among_sealed
from caserver.health.faults import Fault
from caserver.health.ready_codes import READY_CODES
from caserver.server.acl.permissions import OPERATOR_READ, Caller
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Success, code_of, codes_of
from caserver.server.api.documents.servers import (
    AuditEntries,
    AuditEntry,
    Autopilot,
    Degradation,
    Health,
    Keyring,
    KeyringHost,
    Live,
    PeerAdded,
    RaftConfiguration,
    contact_text,
)
from caserver.server.api.freshness import fresh_state
from caserver.server.authority import key_reach
from caserver.server.authority.cluster_servers import TRAILING_MAX, servers
from caserver.server.config.addresses import is_host, is_wildcard
from caserver.server.config.servers import name_fault
from caserver.server.operations.cluster import (
    AddPeer,
    PeersChanged,
    ReadAudit,
    ReadBackups,
    ReadServers,
    RemovePeer,
    ServersRead,
    ServerStatus,
    TransferLeadership,
)
from caserver.server.operations.health import ProblemsRead, ReadProblems
from caserver.server.replication.key_change import hosts_behind, keyring_status, next_step, steps_for_clients
from caserver.server.replication.log import is_removed
from caserver.server.state.views.hosts import machine_methods
from caserver.server.state.views.partner_views import lacking_authority

AUDIT_ENTRIES = 20  # in an answer, by default
_GIVEN_MAX = 300  # characters of a name or an address; valid ones are shorter
_HOST_PORT = re.compile(r"(?:\[(.+)\]|([^:]+))(?::([0-9]{1,5}))?")
_HOST = re.compile(r"[^%]+|.*:.*%[\w.-]{1,15}", re.ASCII)  # only an IPv6 address has a zone


async def get_leader(node: NodeView, call: Call) -> Reply:
    """Return the address of the leader, or an empty string if this server knows no leader."""
    call.check_datacenter(node)
    return json_reply(node, call, node.cluster.raft_address(node.log.leadership.leader))


async def get_peers(node: NodeView, call: Call) -> Reply:
    """Return the addresses of all servers of the cluster, as far as this server knows them."""
    call.check_datacenter(node)
    return json_reply(node, call, list(filter(None, map(node.cluster.raft_address, node.log.leadership.servers))))


async def get_live(node: NodeView, call: Call) -> Reply:
    """Answer with the status 200 as long as the server process runs. Use it as a liveness probe."""
    return json_reply(node, call, Live())


async def get_ready(node: NodeView, call: Call) -> Reply:
    """Answer with 200 if this server can serve requests, otherwise with 503. The body lists all problems.

    The header ``X-Caserver-Login`` is ``required`` if ``operator:read`` needs a token, and otherwise ``optional``.
    """
    found = node.ready()
    # For the page: a refused request would stand in the audit trail.
    login = "required" if node.gate.would_refuse(Caller(), OPERATOR_READ) else "optional"
    headers = {"X-Caserver-Login": login}
    if found.ready:
        return json_reply(node, call, found, headers)
    headers |= error_headers.encode(ErrorCode.UNHEALTHY)
    return json_reply(node, call, found, headers, status=HTTPStatus.SERVICE_UNAVAILABLE)


async def get_https_ca(node: NodeView, call: Call) -> Reply:
    """Return the CAs that sign the HTTPS certificates of servers with ``tls.auto``.

    Each CA signs the list, together with ``?nonce=``.
    """
    call.check_datacenter(node)
    return json_reply(node, call, node.https_ca.listed(call.options.flags.get("nonce", "")))


async def get_raft_configuration(node: NodeView, call: Call) -> Reply:
    """List the servers with their addresses, and say which server is the leader and which servers vote."""
    call.check_datacenter(node)
    return json_reply(node, call, RaftConfiguration.of(await _servers(node, call), node.cluster))


async def _servers(node: NodeView, call: Call) -> ServersRead:
    """Return the servers as the leader sees them, or with ``?stale`` as this server does."""
    if call.options.stale:
        return servers(await node.raft.status(), now=node.clock.now().timestamp())
    return await node.leader.execute(call.caller(node), ReadServers(consistent=call.options.consistent))


async def transfer_leader(node: NodeView, call: Call) -> Reply:
    """Make another server the leader: the server in ``?id=``, or the most up-to-date server.

    The answer comes when that server leads.
    """
    call.check_datacenter(node)
    if node.log.leadership.leader is None:
        await fresh_state(node, call)  # waits for an election
    leader = node.log.leadership.leader
    if leader is None:
        raise NoLeader
    request = TransferLeadership(to=call.options.flags.get("id") or None, away_from=leader)
    await node.leader.execute(call.caller(node), request)
    return json_reply(node, call, Success())


async def add_peer(node: NodeView, call: Call) -> Reply:
    """Add a running server to the cluster. Repeat the request while the status is 202.

    The status 202 has the ``Progress`` of the server that is catching up. The status 409 has the reason of a refusal.
    """
    call.check_datacenter(node)
    name, given = (call.options.flags.get(each, "") for each in ("id", "address"))
    if remedy := name_fault(name):
        raise InvalidRequest(f"id {json.dumps(name[:_GIVEN_MAX])} is not a valid name of a server: {remedy}")
    if (address := _address(node, given)) is None:
        raise InvalidRequest(
            f"address {json.dumps(given[:_GIVEN_MAX])} is not valid: give the IP address or DNS name that the other "
            "servers connect to, as HOST, HOST:PORT or [IPv6]:PORT"
        )
    found = await _change_peers(node, call, AddPeer(name, *address))
    status = HTTPStatus.ACCEPTED if found.waiting else HTTPStatus.OK
    return json_reply(node, call, PeerAdded(found.servers, found.waiting, code_of(found.waiting)), status=status)


async def remove_peer(node: NodeView, call: Call) -> Reply:
    """Remove a server from the cluster. The process of that server then ends."""
    call.check_datacenter(node)
    name, given = (call.options.flags.get(each, "")[:_GIVEN_MAX] for each in ("id", "address"))
    if bool(name) == bool(given):
        missing = "either ?id with the server's ID or ?address with IP:port of peer to remove"
        raise InvalidRequest(f"Bad request: Must specify {'only one of ?id or ?address' if name else missing}")
    address = host_port(*found) if (found := _address(node, given)) else given
    holders = [each for each in node.log.leadership.peers if node.cluster.raft_address(each) == address]
    is_own = name == node.node_name if name else address == node.cluster.raft_address(node.node_name) and not holders
    # A removed server stops, so it may not live to get the answer of the leader.
    ends = [node.log.changed(is_removed, seen=False)] if is_own else []
    try:
        await first(*ends, _change_peers(node, call, RemovePeer(name, address)))
    except NotFound as exc:
        raise InvalidRequest(f"{'id' if name else 'address'} {json.dumps(name or given)} {exc.detail}") from exc
    return Reply()


def _address(node: NodeView, given: str) -> tuple[str, int] | None:
    """Return host and port, by default the server port of this server; None if no server can have the address."""
    found = _HOST_PORT.fullmatch(given)
    host, port = (found[1] or found[2], found[3]) if found else (given, None)
    number = int(port) if port else node.cluster.addresses[node.node_name][1]
    is_valid = is_host(host) and _HOST.fullmatch(host) and not is_wildcard(host) and 0 < number <= PORT_MAX
    return (host, number) if is_valid else None


async def _change_peers(node: NodeView, call: Call, request: AddPeer | RemovePeer) -> PeersChanged:
    try:
        return await node.leader.execute(call.caller(node), request)
    except NoLeader as exc:
        remedy = (
            "only a majority of the servers can change their list; start them, or see `caserver help lost-majority`"
        )
        raise NoLeader(f"{exc.detail}: {remedy}").with_code(ErrorCode.NO_LEADER, remedy=remedy) from exc


async def get_autopilot_health(node: NodeView, call: Call) -> Reply:
    """Return the health of the servers as the leader sees it; 429 if one is unhealthy."""
    call.check_datacenter(node)
    document = await health_of(node, await _servers(node, call))
    if document.healthy:
        return json_reply(node, call, document)
    headers = error_headers.encode(ErrorCode.UNHEALTHY)
    return json_reply(node, call, document, headers, status=HTTPStatus.TOO_MANY_REQUESTS)


async def health_of(node: NodeView, found: ServersRead) -> Health:
    """Add the problems that the other servers report."""
    followers = [
        each.name for each in found.servers if each.healthy and not each.leader and each.name != node.node_name
    ]
    others = [each for each in found.servers if each.connected and each.name != node.node_name]
    of_keys, answers = await asyncio.gather(
        asyncio.gather(*(_key_faults(node, name) for name in followers)),
        asyncio.gather(*(_ask_for_problems(node, each.name) for each in others)),
    )
    answered = list(zip(others, answers, strict=True))
    seals = {each.name: answer.seals_secret for each, answer in answered}
    unsealed = plain_among_sealed(seals | {node.node_name: node.settings().sealing is not None})
    leader = next((server.name for server in found.servers if server.leader), "")
    degraded = (
        *_reported(found, leader),
        *(Degradation.of(fault) for faults in of_keys for fault in faults),
        *(problem for server, answer in answered for problem in _unnamed(answer, server, found)),
        *map(Degradation.of, unsealed),
    )
    return Health.of(found, node.cluster, dict.fromkeys(degraded))


async def _ask_for_problems(node: NodeView, server: str) -> ProblemsRead:
    """Ask another server for its problems.

    Below cluster level 4, it tells only those of its backups and its secret. One that does not answer shows in the list of servers.
    """
    caller = Caller(source=node.node_name)
    try:
        if node.log.state.level >= ReadProblems.operation.level:
            return await node.leader.ask(server, caller, ReadProblems())
        return ProblemsRead((await node.leader.ask(server, caller, ReadBackups())).problems)
    except CaserverError:
        return ProblemsRead(())


def _reported(answer: ServersRead | ProblemsRead, server: str) -> Iterator[Degradation]:
    """Yield the problems that one server has sent. It is itself the subject of its failed trials."""
    all_details = answer.details or [details_in(*problem) for problem in answer.problems]
    for (code, reason), details in zip(answer.problems, all_details, strict=True):
        yield Degradation(code, reason, details.subject if code in READY_CODES else server, details.command)


def _unnamed(answer: ProblemsRead, server: ServerStatus, known: ServersRead) -> Iterator[Degradation]:
    """Yield the problems of another server that the leader has not named. Each reason names the server."""
    covered = {"ServerUnreachable", *(code for code, _ in known.problems if server.leader)}
    for found in _reported(answer, server.name):
        if found.code not in covered and (found.code, found.reason) not in known.problems:
            place = "" if row_of(found.code).names_server else f"on {server.name}: "
            yield replace(found, reason=place + found.reason)


async def _key_faults(node: NodeView, server: str) -> tuple[Fault, ...]:
    """Ask another server whether it can sign with the key of the active root, if that is in a device."""
    if (check := key_reach.active_key(node.log.state)) is None:
        return ()
    try:
        problem = (await node.leader.ask(server, Caller(source=node.node_name), check)).problem
    except CaserverError as exc:
        problem = f"it is unknown whether {server} can sign: {exc.detail}"
    return (Fault("KeyUnreachable", problem),) if problem else ()


async def get_autopilot_configuration(node: NodeView, call: Call) -> Reply:
    """Return the limits by which a server counts as healthy."""
    call.check_datacenter(node)
    found = await node.raft.status()
    limits = Autopilot(last_contact_threshold=contact_text(found.contact_max), max_trailing_logs=TRAILING_MAX)
    return json_reply(node, call, limits)


async def get_audit(node: NodeView, call: Call) -> Reply:
    """Return the latest changes and refused requests that the leader has recorded."""
    call.check_datacenter(node)
    found = await node.leader.execute(call.caller(node), ReadAudit(call.options.number("limit", AUDIT_ENTRIES)))
    acl = node.log.state.acl
    return json_reply(node, call, AuditEntries(found.server, tuple(AuditEntry.of(each, acl) for each in found.events)))


async def get_keyring(node: NodeView, call: Call) -> Reply:
    """Show the progress of a change of the cluster secret, and which secrets each server has.

    The answer also says which keys can be removed, and names the next step.
    """
    call.check_datacenter(node)
    state = await fresh_state(node, call)
    status, history = keyring_status(state, node.log.leadership), node.key_history()
    changes_ca = node.settings().auto_tls and len(status.keys) > 1
    behind = hosts_behind(state, history.since) if changes_ca else []
    partners = lacking_authority(state, node.https_ca.fingerprints[0]) if len(status.keys) > 1 else []
    for_clients = steps_for_clients(state, len(behind)) if changes_ca else ()
    step = next_step(status, history, len(behind), partners)
    document = replace(
        Keyring.of(status, history),
        before_removal=for_clients,
        before_removal_codes=codes_of(for_clients),
        next_step=step,
        next_step_code=code_of(step),
        partners_behind=tuple(partners),
        machine_methods=machine_methods(state) if node.settings().auto_tls else (),
        hosts_behind=tuple(KeyringHost(each.id, each.name or "", each.services) for each in behind),
        older_roots=tuple(root.id for root in history.exposed(state)),
    )
    return json_reply(node, call, document)
