"""Handlers of hosts and join tokens."""

from __future__ import annotations

from collections import Counter
from heapq import nsmallest

from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.join_string import JoinString
from caserver.common.long_work import Steps, in_turns
from caserver.common.text.fields import Secret
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import codes_of, decode, instant
from caserver.server.api.documents.grants import WithNames
from caserver.server.api.documents.holders import Straggler
from caserver.server.api.documents.hosts import (
    HostAnswer,
    HostChange,
    HostsStatus,
    InvitationAnswer,
    InvitationRequest,
    JoinTokenRequest,
)
from caserver.server.api.documents.login import seconds
from caserver.server.api.freshness import reached
from caserver.server.api.handlers.acl import acl_reply, id_of, list_reply, new_secret, read_acls, removed
from caserver.server.api.handlers.connect_ca import https_servers
from caserver.server.authority.grants.claims import address_warnings, sharing_warnings
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.node.survey import Survey
from caserver.server.operations.login import CreateJoinToken, EnsureInvited, RemoveHost, UpdateHost
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.acl import ACLState, new_id
from caserver.server.state.stored.level_numbers import GRANTS_LEVEL, MACHINES_LEVEL, NAMES_LEVEL
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.contacts import is_shared, is_silent, silence_doubt

LISTED = 15  # hosts in the status
_ID_PART = 8  # characters from which a search looks into IDs; many of them contain a word like "db"
_AT_ONCE = 100  # hosts in one step


async def create_join_token(node: NodeView, call: Call) -> Reply:
    """Create a join token, with which one or more hosts can join. The token is shown only in this answer."""
    heading = "Bad request: join token decoding failed: "
    given = decode(call.text, JoinTokenRequest, heading)
    host_id, secret = new_id(node.entropy.bytes(16)), new_secret(node)
    name = given.host_name
    uses = UNSET if given.uses == 1 else given.uses
    lifetime = seconds(given.ttl, heading, "TTL")
    if name is not UNSET or uses is not UNSET:
        require_level(node.log.state, node.log.leadership, NAMES_LEVEL, "Uses" if name is UNSET else "HostName")
    request = CreateJoinToken(host_id, secret, given.services, given.description, lifetime, name, uses)
    if given.names.is_given:
        require_level(node.log.state, node.log.leadership, GRANTS_LEVEL, "a DNS name or IP address of a host")
        request = replace(request, names=given.names)
    answer = await node.leader.execute(call.caller(node), request)
    await reached(node, answer.host.modify_index)
    return json_reply(node, call, _with_warnings(_invited(node, answer.host, secret), node, answer.host, given))


async def put_invitation(node: NodeView, call: Call) -> Reply:
    """Invite the host with this name unless it has joined, and give it these services and names. It is safe to repeat.

    A new join token replaces an unused one. A name whose host was revoked, deleted or renamed gets the code ``NameBarred``,
    until an operator readmits it.
    """
    heading = "Bad request: invitation decoding failed: "
    given = decode(call.text, InvitationRequest, heading)
    secret = new_secret(node)
    request = EnsureInvited(
        name=id_of(call.tail, "host name", fold=False),
        services=given.services,
        description=given.description,
        names=given.names,
        host_id=new_id(node.entropy.bytes(16)),
        secret=secret,
        lifetime=seconds(given.ttl, heading, "TTL"),
    )
    answer = await node.leader.execute(call.caller(node), request)
    host = answer.host
    await reached(node, host.modify_index)
    document = HostAnswer.of(host) if host.expires_at is None else _invited(node, host, secret)
    return json_reply(node, call, InvitationAnswer(answer.is_changed, _with_warnings(document, node, host, given)))


def _invited(node: NodeView, host: Host, secret: Secret) -> HostAnswer:
    document = HostAnswer.of(host, join_token=secret.reveal(), join=_join(node, host, secret))
    return replace(document, server_names=server_names(node))


def _with_warnings(document: HostAnswer, node: NodeView, host: Host, given: WithNames) -> HostAnswer:
    state, claims = node.log.state, host.claims or ()
    sharing = sharing_warnings(state, claims if given.shared else (), host.id, epoch_seconds(node.clock))
    warnings = (*sharing, *address_warnings(state, claims))
    return replace(document, warnings=warnings, warning_codes=codes_of(warnings))


def _join(node: NodeView, host: Host, secret: Secret) -> str:
    if not (servers := https_servers(node)):
        return ""
    short_id = host.id.partition("-")[0]
    return JoinString(servers, ca_fingerprints(node), host.services, short_id, host.expires_at or 0, secret).reveal()


def ca_fingerprints(node: NodeView) -> tuple[str, ...]:
    """Return the CAs of HTTPS for a new host; none if the servers have certificates of the operator."""
    return node.https_ca.fingerprints if node.settings().auto_tls else ()


def server_names(node: NodeView) -> tuple[str, ...]:
    """Return the names in the certificate of this server, and those that the other servers always have in theirs."""
    if not node.settings().auto_tls:
        return ()
    others = (text for name, each in node.log.leadership.addresses.items() for text in (name, each.host))
    return tuple(dict.fromkeys((*node.settings().https_names(), *others)))


async def list_hosts(node: NodeView, call: Call) -> Reply:
    """Return the hosts, and the join tokens that were not used yet."""
    acl = await read_acls(node, call)
    hosts, survey = sorted(acl.hosts.values(), key=lambda each: each.id), await node.surveyor.current()
    return await list_reply(node, call, (_listed(node, survey, each) for each in hosts), acl)


def _listed(node: NodeView, survey: Survey, host: Host) -> HostAnswer:
    """Add what a host has reported. ``acl:read`` shows this of hosts; other holders need ``operator:read``."""
    if host.expires_at is not None:  # a join token
        return HostAnswer.of(host)
    seen = survey.presence_of(host, epoch_seconds(node.clock))
    as_holder = node.surveyor.last_contact(host.id)
    contact = max(host.proved_at, seen.last_at, as_holder)
    problems = Straggler.all_of(survey, node.log.state.acl, survey.by_host.get(host.id, ()))
    in_effect = node.surveyor.in_effect(host.id)  # the absence of a problem does not show that a host has reported
    settled_at = node.surveyor.settled_at(host.id)
    fine = sorted(in_effect.keys() - {problem.service for problem in problems})
    return replace(
        HostAnswer.of(host),
        last_contact=instant(contact) if contact else None,
        presence=seen.presence,
        lacks_leaf=seen.presence is Presence.CONNECTED and not as_holder,
        unverified=tuple(sorted(node.surveyor.unverified(host.id))),
        away_since=instant(seen.last_at) if seen.presence is Presence.AWAY else None,
        problems=problems,
        without_reload=tuple(sorted(survey.without_reload.get(host.id, ()))),
        runs_once=seen.presence is not Presence.CONNECTED and host.id in survey.evidence.single_run_hosts,
        is_overdue=host.id in survey.evidence.overdue_hosts,
        confirmed=tuple(service for service in fine if in_effect[service]),
        written=tuple(service for service in fine if not in_effect[service]),
        settled_at={service: instant(at) if at else None for service, at in settled_at.items()} or None,
    )


async def get_hosts_status(node: NodeView, call: Call) -> Reply:
    """Count the hosts that fail, are silent, or share their host key with another machine.

    The answer also lists the first 15 hosts.
    """
    acl = await read_acls(node, call)
    search = call.options.flags.get("search", "").lower()
    return acl_reply(node, call, await status_of(node, acl, await node.surveyor.current(), search), acl)


async def status_of(node: NodeView, acl: ACLState, survey: Survey, search: str = "") -> HostsStatus:
    """Build the document."""
    return await in_turns(node.clock, _counting_hosts(node, acl, survey, search))


def _counting_hosts(node: NodeView, acl: ACLState, survey: Survey, search: str) -> Steps[HostsStatus]:
    failing, at_risk = ({each.host_id for each in kind} - {""} for kind in (survey.failing, survey.at_risk))
    now = epoch_seconds(node.clock)
    found = []
    counts = Counter[str]()
    for host in (host for host in acl.hosts.values() if host.expires_at is None):
        facts = _facts(
            host,
            survey.presence_of(host, now),
            now,
            node.log.state,
            runs_once=host.id in survey.evidence.single_run_hosts and host.id not in survey.evidence.overdue_hosts,
        )
        counts.update(facts)
        if host.is_present and _matches(host, search):
            needs = host.id in failing, host.id in at_risk, "shared" in facts, "away" in facts
            rank = *(not need for need in needs), "vanished" in facts, "silent" not in facts, not host.name
            found.append((rank, host.name or "", host.id, host.credential))
        if counts["joined"] % _AT_ONCE == 0:
            yield
    return HostsStatus(
        time=instant(now),
        joined=counts["joined"],
        join_tokens=sum(each.expires_at is not None and each.expires_at > now for each in acl.hosts.values()),
        shared=counts["shared"],
        silent=counts["silent"],
        missing_since_restore=counts["missing"],
        doubt=silence_doubt(acl, now) if counts["silent"] else "",
        away=counts["away"],
        vanished=counts["vanished"],
        gone=counts["gone"],
        run_once=counts["once"],
        unknown=counts["unknown"],
        failing=len(failing),
        matched=len(found),
        hosts=tuple(_listed(node, survey, acl.hosts[each[-1]]) for each in nsmallest(LISTED, found)),
    )


def _facts(host: Host, seen: LastSeen, now: int, state: CAState, *, runs_once: bool) -> set[str]:
    """Name the counts of the status that include a host."""
    if not host.is_present:
        return {"gone"}
    presence = seen.presence
    if (
        runs_once and presence is not Presence.CONNECTED and not is_shared(host)
    ):  # nothing should call until its next run
        return {"joined", "once"}
    restored_at = state.edits.latest.get("restore/", now) if state.edits else now
    is_missed = presence is Presence.UNKNOWN or (presence is Presence.AWAY and not host.is_ephemeral)
    facts = {
        "joined": True,
        "shared": is_shared(host),
        "silent": is_silent(host, now),
        "missing": host.modify_index <= state.restored_index and seen.last_at <= restored_at and is_missed,
        "unknown": presence is Presence.UNKNOWN,
        "vanished" if host.is_ephemeral else "away": presence is Presence.AWAY,
        "gone": presence is Presence.GONE,
    }
    return {name for name, holds in facts.items() if holds}


def _matches(host: Host, search: str) -> bool:
    return not search or search in _words(host) or (len(search) >= _ID_PART and search in host.id)


def _words(host: Host) -> str:
    machines = (f"{each.address} {each.label}" for each in host.contacts or ())
    names = (each.name for each in host.claims or ())
    return " ".join((host.name or "", host.description, *host.services, *names, *machines)).lower()


async def put_host(node: NodeView, call: Call) -> Reply:
    """Change the services, names or description of a host or join token. The change takes effect at once."""
    given = decode(call.text, HostChange, "Bad request: host decoding failed: ")
    request = UpdateHost(id_of(call.tail, "host ID"), given.services, given.name, given.description, given.names)
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.host.modify_index)
    return json_reply(node, call, _with_warnings(HostAnswer.of(answer.host), node, answer.host, given))


async def delete_host(node: NodeView, call: Call) -> Reply:
    """Delete a host with its tokens, or an unused join token.

    The name of the host is barred, or its machine if it has joined with a JWT, unless the request has ``?rejoin``.
    """
    may_rejoin = call.options.flag("rejoin") and node.log.state.level >= MACHINES_LEVEL
    return await removed(node, call, RemoveHost(id_of(call.tail, "host ID"), may_rejoin or UNSET))
