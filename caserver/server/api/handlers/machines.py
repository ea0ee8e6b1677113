"""Handlers for machines that join with a JWT, and for bars."""

from __future__ import annotations

from itertools import chain

from caserver.common.join_string import MachineString
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import printable
from caserver.errors import Conflict, InvalidRequest, NotFound
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.documents.ca import codes_of, decode, instant
from caserver.server.api.documents.hosts import BarAnswer, BarRequest, MachineStringAnswer, PrincipalAnswer
from caserver.server.api.handlers.acl import acl_reply, id_of, list_reply, read_acls, removed
from caserver.server.api.handlers.connect_ca import https_servers
from caserver.server.api.handlers.hosts import ca_fingerprints, server_names
from caserver.server.operations.login import BarName, BeginBar, Depart, EndBar
from caserver.server.state.machine.removals import bars_of, name_bars_of
from caserver.server.state.stored.login import Bar, Principal
from caserver.server.state.stored.name_bar import NameBar

_NAME_MAX = 128  # characters of an unknown name in a message


async def get_machine_string(node: NodeView, call: Call) -> Reply:
    """Return the string with which machines find the servers, and join with a JWT of this auth method. It has no secret."""
    name, acl = id_of(call.tail, "auth method name", fold=False), await read_acls(node, call)
    if (method := acl.auth_method(name)) is None:
        raise NotFound(f'there is no auth method "{printable(name[:_NAME_MAX])}"; `caserver auth-methods` lists them')
    if not method.config.machine_claim:
        raise Conflict(f"the auth method {method.name} has no MachineClaim in its Config; see `caserver help machines`")
    if not (servers := https_servers(node)):
        raise Conflict("this server has no HTTPS, so a machine could not verify it; set tls { auto = true } there")
    missing = Note(
        NoteCode.NO_BINDING_RULE,
        f"no machine can join yet; give its service to `caserver binding-rules create -method={method.name} -bind-name`",
        method=method.name,
    )
    join = MachineString(servers, ca_fingerprints(node), method.name).reveal()
    warnings = () if acl.rules_of(name) else (missing,)
    document = MachineStringAnswer(method.name, join, server_names(node), warnings, codes_of(warnings))
    return acl_reply(node, call, document, acl)


async def leave(node: NodeView, call: Call) -> Reply:
    """Tell the servers that the caller's machine shuts down, so that rotations no longer wait for its host.

    The host must have joined with a JWT. Its tokens end, and its next login makes it a holder again.
    """
    return await removed(node, call, Depart())


async def list_bars(node: NodeView, call: Call) -> Reply:
    """Return the machines and subjects whose JWTs are refused, and those that were readmitted."""
    acl = await read_acls(node, call)
    bars = sorted(bars_of(node.log.state).items())
    wants_names = call.options.flag("names")  # programs of former releases take each item for a machine or subject
    names = sorted(name_bars_of(node.log.state).items()) if wants_names else []
    listed = chain((_bar(principal, bar) for principal, bar in bars), (_name_bar(bar) for _, bar in names))
    return await list_reply(node, call, listed, acl)


def _bar(principal: Principal, bar: Bar) -> BarAnswer:
    ended = None if bar.readmitted_at is None else instant(bar.readmitted_at)
    return BarAnswer(principal.id, bar.name, PrincipalAnswer.of(principal), instant(bar.at), ended)


def _name_bar(bar: NameBar) -> BarAnswer:
    ended = None if bar.readmitted_at is None else instant(bar.readmitted_at)
    principal = PrincipalAnswer("(host name)", "name", bar.name)  # every item has one
    return BarAnswer(bar.id, bar.name, principal, instant(bar.at), ended, is_name=True)


async def create_bar(node: NodeView, call: Call) -> Reply:
    """Bar a machine that is no host, a subject, or the name of a former host. Logins end; leaves stay valid."""
    given = decode(call.text, BarRequest, "Bad request: bar decoding failed: ")
    if not given.host_name:
        return await removed(node, call, BeginBar(given.auth_method, given.value))
    if given.auth_method or given.value:
        raise InvalidRequest("HostName: give either this, or AuthMethod and Value")
    return await removed(node, call, BarName(given.host_name))


async def delete_bar(node: NodeView, call: Call) -> Reply:
    """Readmit a barred machine, subject or name. Earlier JWTs stay refused."""
    return await removed(node, call, EndBar(id_of(call.tail, "bar ID")))
