"""Says in a few words what a change did, for people: "deleted host web-1". Pure functions.

Names are looked up when the change is made, because the state no longer has a deleted host or token afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple, get_args

from caserver.common.text.quoting import printable
from caserver.server.acl.permissions import ACL_READ, MANAGEMENT, Permission
from caserver.server.audit.changes import ROUTINE
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored import commands as c
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.machine_commands import AddBar, DismissHost, MarkDeparture, Readmit
from caserver.server.state.stored.model import CAState, Stolen
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.stored.revocation_commands import BeginSteeredRevocation, DismissProcesses, SteerRevocation
from caserver.server.state.views.hosts import bar_title

# {it} is the name of the object. {saved} is "created" or "changed".
_WORDS: Mapping[type[c.Command], str] = {
    **dict.fromkeys((c.Initialize, c.InitializeWithDomain), "initialized the CA"),
    **dict.fromkeys((c.BeginChange, c.BeginReturn), "began a change of the CA"),
    **dict.fromkeys((c.SetIntermediate, c.SetOwnIntermediate), "renewed the intermediate certificate"),
    c.SetConfiguration: "changed the configuration",
    c.ActivateRoot: "rotated the root",
    c.AbortChange: "gave up a change of the CA",
    c.EndCleanup: "ended a cleanup at a former provider",
    c.SetPendingKey: "created the key for a CSR",
    c.SetCSR: "created a CSR for an external CA",
    c.PruneRoots: "removed an old root from the trust bundle",
    c.DistrustRoot: "marked an old root as compromised",
    c.DropLinks: "removed cross-signed certificates from the chains",
    c.BeginRevocation: "revoked {it}",
    BeginSteeredRevocation: "revoked {it}",
    SteerRevocation: "let the revocation go on",
    DismissProcesses: "dismissed {it}",
    c.EndRevocation: "finished the revocation",
    c.Reseal: "sealed the stored keys with the new cluster secret",
    c.RestoreCommit: "restored a backup",
    c.RaiseLevel: "raised the cluster level",
    c.SetJWTSettings: "changed the settings of JWT-SVIDs",
    c.AddJWTKeys: "published a new key for JWT-SVIDs",
    c.SetDenied: "allowed service {it} again",
    c.SetServiceGrant: "changed the names or the leaf lifetime of service {it}",
    c.SetKeyGrant: "changed the key type of service {it}",
    c.SetTrial: "began or ended a trial of ML-DSA chains",
    c.RenewService: "ordered new leaves for service {it}",
    c.AddPartner: "added partner {it}",
    c.SetPartnerServices: "changed the services of partner {it}",
    c.RemovePartner: "removed partner {it}",
    c.RefreshPartner: "fetched an update from partner {it}",
    c.ACLInitialize: "initialized ACLs",
    c.ACLBootstrap: "created a management token with the bootstrap secret",
    c.SetACLMode: "changed the ACL mode",
    c.SetToken: "{saved} token {it}",
    c.DeleteToken: "deleted token {it}",
    c.SetPolicy: "{saved} policy {it}",
    c.DeletePolicy: "deleted policy {it}",
    c.SetAuthMethod: "{saved} auth method {it}",
    c.DeleteAuthMethod: "deleted auth method {it}",
    c.SetBindingRule: "{saved} a binding rule of auth method {it}",
    c.DeleteBindingRule: "deleted a binding rule of auth method {it}",
    **dict.fromkeys((c.SetHost, c.EnsureHost), "{saved} {it}"),
    c.DeleteHost: "deleted {it}",
    DismissHost: "deleted {it}, whose machine may join again",
    MarkDeparture: "shut down {it}",
    AddBar: "barred {it}",
    Readmit: "readmitted {it}",
    SetNameBar: "readmitted the name {it}",
}
require_rows(
    "the summaries of changes",
    declared=(each.__name__ for each in get_args(c.Command)),
    rows=(each.__name__ for each in (*ROUTINE, *_WORDS)),
)
_DESCRIPTION_MAX = 64  # characters


class Summary(NamedTuple):
    """A change in words."""

    text: str  # continues the name of the caller
    needs: Permission | None = None  # to see the object that the text names, besides ``operator:read``


def summary(command: c.Command, before: CAState, after: CAState) -> Summary:
    """Return what a command has done."""
    words = _words(command, before)
    if name := _public_name(command):
        return Summary(words.format(it=name))
    old, new = _acl_name(command, before), _acl_name(command, after)
    name = old if isinstance(command, c.BeginRevocation) else new or old
    return Summary(words.format(it=name, saved="changed" if old else "created"), _permission(command) if name else None)


def summary_of_peer(fields: Mapping[str, object]) -> Summary | None:
    """Return what a change of the list of servers has done, from the fields of its line; None if its outcome is unknown."""
    verb = {"AddPeer": "added", "RemovePeer": "removed"}.get(str(fields["operation"]))
    return Summary(f"{verb} server {fields['peer']}") if verb and "outcome" not in fields else None


def _words(command: c.Command, before: CAState) -> str:
    """Return the words for a command. Some commands can also do the opposite of their usual effect."""
    match command:
        case SteerRevocation() if command.update.is_held:
            return "put the revocation on hold"
        case c.SetDenied(denied=True):
            return "denied new leaves to service {it}"
        case SetNameBar(is_barred=True):
            return "barred the name {it}"
        case c.ActivateRoot() if not before.roots:
            return "created the first root"
        case c.SetPendingKey(key=None):
            return "discarded the CSR"
        case c.SetJWTSettings(settings=None) | c.SetJWTSettings(former=None):
            return f"turned JWT-SVIDs {'off' if command.settings is None else 'on'}"
        case c.AddJWTKeys(rotates=True) if before.jwt and before.jwt.keys:
            return "rotated the key of JWT-SVIDs"
        case _:
            return _WORDS[type(command)]


def _permission(command: c.Command) -> Permission:
    """Return the permission that lists the objects of this kind."""
    match command:
        case (
            c.SetToken()
            | c.DeleteToken()
            | c.SetPolicy()
            | c.DeletePolicy()
            | c.BeginRevocation(stolen=Stolen(kind="token"))
        ):
            return MANAGEMENT
        case _:
            return ACL_READ


def _public_name(command: c.Command) -> str:
    """Return the name of the object of a command, if ``operator:read`` is enough to see that object."""
    match command:
        case c.BeginRevocation() if command.stolen.kind in {"service", "all"}:
            return str(command.stolen)
        case DismissProcesses():
            return command.title
        case c.SetDenied() | c.SetServiceGrant() | c.RenewService():
            return command.service
        case c.AddPartner() | c.SetPartnerServices() | c.RemovePartner() | c.RefreshPartner():
            return command.trust_domain
        case _:
            return ""


def _acl_name(command: c.Command, state: CAState) -> str:
    """Return the name of any other object of a command; empty if the state does not have that object."""
    match command:
        case c.BeginRevocation(stolen=Stolen(kind="host") as stolen):
            return _host(state.acl.host(stolen.id)) or f"host {stolen.name or stolen.id}"
        case c.BeginRevocation(stolen=stolen):
            return f"token {_token(state, stolen.id) or stolen.id}"
        case AddBar(principal=principal) | Readmit(principal=principal):
            return _quoted(bar_title(state, principal))
        case SetNameBar(name=name):
            return _quoted(name)
        case c.SetHost() | c.DeleteHost() | DismissHost() | MarkDeparture():
            return _host(state.acl.host(command.host.id if isinstance(command, c.SetHost) else command.host_id))
        case c.SetToken() | c.DeleteToken():
            return _token(state, command.token.accessor_id if isinstance(command, c.SetToken) else command.accessor_id)
        case _:
            return _rule_name(command, state)


def _rule_name(command: c.Command, state: CAState) -> str:
    acl = state.acl
    match command:
        case c.SetPolicy() | c.DeletePolicy():
            policy = acl.policies.get(command.policy.id if isinstance(command, c.SetPolicy) else command.policy_id)
            return policy.name if policy else ""
        case c.SetAuthMethod() | c.DeleteAuthMethod():
            method = acl.auth_method(command.method.name if isinstance(command, c.SetAuthMethod) else command.name)
            return method.name if method else ""
        case c.SetBindingRule() | c.DeleteBindingRule():
            rule = acl.binding_rules.get(command.rule.id if isinstance(command, c.SetBindingRule) else command.rule_id)
            return rule.auth_method if rule else ""
        case _:
            return ""


def _host(host: Host | None) -> str:
    if host is None:
        return ""
    name = host.name or _quoted(host.description)
    if host.expires_at is None:
        return f"host {name or host.id}"
    return f"a join string for {f'host {name}' if name else ', '.join(host.services) or 'a host'}"


def _token(state: CAState, accessor_id: str) -> str:
    if (token := state.acl.tokens.get(accessor_id)) is None:
        return ""
    return _quoted(token.description) or accessor_id


def _quoted(description: str) -> str:
    """Quote a user's text, so that it cannot pass for more words of the summary. An empty text stays empty."""
    short = description[:_DESCRIPTION_MAX] + "..." * (len(description) > _DESCRIPTION_MAX)
    return short and printable(json.dumps(short, ensure_ascii=False))
