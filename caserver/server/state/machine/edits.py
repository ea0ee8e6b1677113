"""Records when operators have created, changed or deleted the objects that give access. Pure functions for ``apply``.

A restore never takes the record from the snapshot: a thief chooses the snapshot, and may even have forged it.
"""

from __future__ import annotations

from collections.abc import Iterator

from immutables import Map
from msgspec.structs import replace

from caserver.server.state.stored import commands
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.edits import EDITS_MAX, Edits
from caserver.server.state.stored.machine_commands import DismissHost, Readmit
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.name_bar import SetNameBar

EDITS_LEVEL = 4


def with_edits(before: CAState, after: CAState, command: Command) -> CAState:
    """Return ``after``, the result of ``command``, with the edits of that command in its record."""
    if after.level < EDITS_LEVEL or after.index == before.index:
        return after
    edits = before.edits or Edits(command.at if before.index else 0)
    if after.restored_index != before.restored_index:  # anything may have changed
        edits = Edits(max(edits.complete_after, command.at), edits.latest.set("restore/", command.at))
    elif names := [*_of_settings(before, after, command), *_of_access(before, after, command), *_of_services(command)]:
        names += _created(before, command)
        edits = _bounded(replace(edits, latest=edits.latest.update(dict.fromkeys(names, command.at))))
    return after if edits is after.edits else replace(after, edits=edits)


def _bounded(edits: Edits) -> Edits:
    """Forget the older half of a full record. So a flood of edits makes the past unknown, and never unchanged."""
    if len(edits.latest) <= EDITS_MAX:
        return edits
    until = sorted(edits.latest.values())[EDITS_MAX // 2]
    return Edits(max(edits.complete_after, until), Map({name: at for name, at in edits.latest.items() if at > until}))


def _of_settings(before: CAState, after: CAState, command: Command) -> Iterator[str]:
    """Name the small objects that differ. Many commands change them."""
    if after.acl.mode != before.acl.mode:
        yield "mode/"
    if isinstance(command, commands.Reseal):  # the same secrets under another key
        return
    if (after.configuration and after.configuration.stored) != (before.configuration and before.configuration.stored):
        yield "configuration/"
    if (after.jwt and after.jwt.settings) != (before.jwt and before.jwt.settings):
        yield "issuer/"
    if after.roots is not before.roots:
        old, new = ({(root.id, root.active) for root in each.roots} for each in (before, after))
        yield from (f"root/{root_id}" for root_id, _ in old ^ new)


def _of_access(before: CAState, after: CAState, command: Command) -> Iterator[str]:
    """Name tokens, policies and hosts. Logins and logouts are routine, and would soon fill the record."""
    acl = before.acl
    match command:
        case commands.ACLInitialize(initial=initial) if initial and initial.accessor_id in after.acl.tokens:
            yield f"token/{initial.accessor_id}"
        case commands.SetToken(token=token) | commands.ACLBootstrap(token=token):
            yield from (
                [f"token/{token.accessor_id}"] if not token.auth_method or token.accessor_id in acl.tokens else ()
            )
        case commands.DeleteToken(accessor_id=accessor_id) if not acl.tokens[accessor_id].auth_method:
            yield f"token/{accessor_id}"
        case commands.SetPolicy(policy=policy):
            yield f"policy/{policy.id}"
        case commands.DeletePolicy(policy_id=policy_id):
            yield f"policy/{policy_id}"  # its tokens gain whatever it has denied
            yield from (f"token/{each.accessor_id}" for each in acl.tokens.values() if policy_id in each.policies)
        case commands.SetHost(host=host) if command.token is None or command.former != host.credential:
            yield f"host/{host.id}"
        case commands.DeleteHost(host_id=host_id) | DismissHost(host_id=host_id):
            yield f"host/{host_id}"
        case commands.BeginRevocation(stolen=stolen) if stolen.kind in ("host", "token"):
            yield f"{stolen.kind}/{stolen.id}"


def _created(before: CAState, command: Command) -> list[str]:
    """Name a new object that has no time of creation, so that a review can tell it from a changed one."""
    acl = before.acl
    match command:
        case commands.SetPolicy(policy=policy) if policy.id not in acl.policies:
            name = f"policy/{policy.id}"
        case commands.SetAuthMethod(method=method) if acl.auth_method(method.name) is None:
            name = f"auth-method/{method.name}"
        case commands.SetBindingRule(rule=rule) if rule.id not in acl.binding_rules:
            name = f"binding-rule/{rule.id}"
        case commands.SetServiceGrant(service=service) if not (before.grants and service in before.grants.services):
            name = f"grant/{service}"
        case commands.AddPartner(trust_domain=domain) if not (
            before.federation and domain in before.federation.partners
        ):
            name = f"partner/{domain}"
        case _:
            return []
    return [f"created/{name.lower()}"]


def _of_services(command: Command) -> Iterator[str]:
    """Name auth methods, binding rules, readmissions, grants, denials and partners."""
    match command:
        case commands.SetAuthMethod(method=method):
            yield f"auth-method/{method.name.lower()}"
        case commands.DeleteAuthMethod(name=name):
            yield f"auth-method/{name.lower()}"
        case commands.SetBindingRule(rule=rule):
            yield f"binding-rule/{rule.id}"
        case commands.DeleteBindingRule(rule_id=rule_id):
            yield f"binding-rule/{rule_id}"
        case commands.SetServiceGrant(service=service):
            yield f"grant/{service}"
        case Readmit(principal=principal):
            yield f"bar/{principal.id}"
        case SetNameBar(name=name, is_barred=False):
            yield f"bar/{name.lower()}"
        case commands.SetDenied(service=service):
            yield f"denial/{service}"
        case commands.AddPartner() | commands.SetPartnerServices() | commands.RemovePartner():
            yield f"partner/{command.trust_domain}"
