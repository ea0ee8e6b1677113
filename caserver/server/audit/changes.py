"""Describes changes for the audit trail: old and new values, never a secret.

Every command is in ``ROUTINE`` or has a topic in ``_TOPICS``; otherwise the import fails. The rows in
``state.machine.members`` decide which members of the state a line can show.

A line without ``accessor`` and ``address`` describes a change that a server made itself. ``outcome`` is ``unknown`` if the
leader could not tell whether the change took effect.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import Enum, auto
from itertools import takewhile
from typing import Any, assert_never, get_args

import structlog
from msgspec import Struct, structs, to_builtins

from caserver.common.text.fields import REDACTED, Secret
from caserver.pki.certificates import der_fingerprint
from caserver.server.acl.auth_methods import public_part
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.state.machine.claims import NO_GRANT, grants_of, key_types_of
from caserver.server.state.machine.device_keys import keys_in_use
from caserver.server.state.machine.federation_apply import partner_named
from caserver.server.state.machine.members import MEMBERS, Audit
from caserver.server.state.machine.removals import name_bars_of
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored.acl import Policy, Token
from caserver.server.state.stored.commands import (
    AbortChange,
    ACLBootstrap,
    ACLInitialize,
    ActivateRoot,
    AddJWTKeys,
    AddPartner,
    BarCommand,
    BeginChange,
    BeginReturn,
    BeginRevocation,
    Command,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteHost,
    DeletePolicy,
    DeleteToken,
    DistrustRoot,
    DropLinks,
    EndCleanup,
    EndRevocation,
    EnsureHost,
    ExpireLeaves,
    HostCommand,
    Initialize,
    InitializeWithDomain,
    IssueHeldLeaves,
    IssueLeaves,
    LoginCommand,
    PartnerCommand,
    PruneRoots,
    RaiseLevel,
    RaiseSequence,
    RecordSerials,
    RefreshPartner,
    RemovePartner,
    RenewService,
    Reseal,
    RestoreAbort,
    RestoreChunk,
    RestoreCommit,
    SetACLMode,
    SetAuthMethod,
    SetBindingRule,
    SetConfiguration,
    SetCSR,
    SetDenied,
    SetHost,
    SetIntermediate,
    SetJWTSettings,
    SetKeyGrant,
    SetOwnIntermediate,
    SetPartnerServices,
    SetPendingKey,
    SetPolicy,
    SetServiceGrant,
    SetToken,
    SetTrial,
)
from caserver.server.state.stored.federation import Partner
from caserver.server.state.stored.holders import JobUpdate
from caserver.server.state.stored.login import AuthMethod, BindingRule, Claim, Host, Principal
from caserver.server.state.stored.machine_commands import AddBar, DismissHost, MarkDeparture, Readmit
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.stored.revocation_commands import (
    BeginSteeredRevocation,
    DismissProcesses,
    EndExcusals,
    ExpectRepetition,
    KeepFailures,
    KeepStranded,
    SteerRevocation,
)
from caserver.server.state.stored.sealed import Sealed

_LONG_LIST = 50  # items; of a longer list, a line shows only those that differ
_LONG_TEXT = 4000  # characters; of a longer text, a line omits the first lines as far as they are unchanged
# Leaves have their own lines. The other commands change no settings.
ROUTINE = (
    IssueLeaves,
    IssueHeldLeaves,
    RecordSerials,
    ExpireLeaves,
    RestoreChunk,
    RestoreAbort,
    RaiseSequence,
    EndExcusals,
    ExpectRepetition,
    KeepFailures,
    KeepStranded,
)

_log = structlog.get_logger("caserver.audit")


class _Topic(Enum):
    """The part of the state whose old and new values the line about a command shows."""

    CA = auto()  # roots, keys and configuration
    CLUSTER = auto()  # the same, with the numbers of tokens and policies
    MODES = auto()  # the cluster level and the ACL mode
    TOKEN = auto()
    POLICY = auto()
    AUTH_METHOD = auto()
    BINDING_RULE = auto()
    HOST = auto()
    BAR = auto()
    SERVICE = auto()
    PARTNER = auto()


_TOPICS: Mapping[type[Command], _Topic] = {
    **dict.fromkeys((Initialize, InitializeWithDomain, SetConfiguration, Reseal), _Topic.CA),
    **dict.fromkeys((BeginChange, BeginReturn, ActivateRoot, AbortChange, EndCleanup), _Topic.CA),
    **dict.fromkeys((SetIntermediate, SetOwnIntermediate, SetPendingKey, SetCSR), _Topic.CA),
    **dict.fromkeys((PruneRoots, DistrustRoot, DropLinks, BeginRevocation, EndRevocation), _Topic.CA),
    **dict.fromkeys((BeginSteeredRevocation, SteerRevocation, DismissProcesses), _Topic.CA),
    **dict.fromkeys((SetJWTSettings, AddJWTKeys, RenewService, SetTrial), _Topic.CA),
    **dict.fromkeys((ACLInitialize, RestoreCommit), _Topic.CLUSTER),
    **dict.fromkeys((RaiseLevel, SetACLMode), _Topic.MODES),
    **dict.fromkeys((ACLBootstrap, SetToken, DeleteToken), _Topic.TOKEN),
    **dict.fromkeys((SetPolicy, DeletePolicy), _Topic.POLICY),
    **dict.fromkeys((SetAuthMethod, DeleteAuthMethod), _Topic.AUTH_METHOD),
    **dict.fromkeys((SetBindingRule, DeleteBindingRule), _Topic.BINDING_RULE),
    **dict.fromkeys((SetHost, EnsureHost, DeleteHost, DismissHost, MarkDeparture), _Topic.HOST),
    **dict.fromkeys((AddBar, Readmit, SetNameBar), _Topic.BAR),
    **dict.fromkeys((SetDenied, SetServiceGrant, SetKeyGrant), _Topic.SERVICE),
    **dict.fromkeys((AddPartner, SetPartnerServices, RemovePartner, RefreshPartner), _Topic.PARTNER),
}
require_rows(
    "the audit trail",
    declared=(each.__name__ for each in get_args(Command)),
    rows=(each.__name__ for each in (*ROUTINE, *_TOPICS)),
)
# The members that no line shows, each with its value in an empty state.
_OMITTED = {name: getattr(CAState(), name) for name, member in MEMBERS.items() if member.audit is Audit.OMITTED}


class _SealedSetting(Struct, frozen=True):
    """A secret of the CA configuration. The audit trail cannot open it."""

    value: Sealed


def described(command: Command, before: CAState, after: CAState | None, comparer: SecretComparer) -> dict[str, object]:
    """Return the fields of the line about a command; ``after`` is None if the outcome is unknown."""
    subject = _subject(command)
    kind = BeginRevocation if isinstance(command, BeginRevocation) else type(command)  # scripts look for this name
    fields: dict[str, object] = {"operation": kind.__name__, **subject}
    if request_id := getattr(command, "request_id", ""):
        fields["request_id"] = request_id
    if after is None:
        return {**fields, "outcome": "unknown"}
    if isinstance(command, HostCommand | BeginRevocation) and (names := _barred_names(before, after)):
        fields["barred_names"] = names
    try:
        topic = _TOPICS[type(command)]
        changed = _changed(_settings(topic, subject, before), _settings(topic, subject, after), comparer)
    except Exception:  # noqa: BLE001 - the change is in force, so its caller must not get an error
        _log.exception("the audit trail lacks the values of a change", operation=fields["operation"])
        return fields
    return {**fields, "changed": changed} if changed else fields


def _barred_names(before: CAState, after: CAState) -> list[str]:
    """Return the names of hosts that a command has barred."""
    if after.removals is before.removals:
        return []
    former = name_bars_of(before)
    changed = (bar for name, bar in name_bars_of(after).items() if bar is not former.get(name))
    return sorted(bar.name for bar in changed if bar.readmitted_at is None)


def _changed(old: Mapping[str, object], new: Mapping[str, object], comparer: SecretComparer) -> dict[str, list[object]]:
    """Return the old and the new value of each setting that differs."""
    changed = {}
    for name in {**old, **new}:
        former, present = old.get(name), new.get(name)
        if isinstance(former, _SealedSetting) and isinstance(present, _SealedSetting):
            is_same = comparer.is_same(name, former.value, present.value)
        else:
            is_same = former == present
        if not is_same:
            changed[name] = [_shown(former, present), _shown(present, former)]
    return changed


def _subject(command: Command) -> dict[str, Any]:
    if isinstance(command, LoginCommand | BarCommand | SetNameBar):
        return _login_subject(command)
    if isinstance(command, PartnerCommand | RefreshPartner):
        return {"partner": command.trust_domain}
    match command:
        case (
            SetToken(token=Token(accessor_id=accessor_id))
            | ACLBootstrap(token=Token(accessor_id=accessor_id))
            | DeleteToken(accessor_id=accessor_id)
        ):
            return {"token": accessor_id}
        case SetPolicy(policy=Policy(id=policy_id)) | DeletePolicy(policy_id=policy_id):
            return {"policy": policy_id}
        case SetDenied(service=service, denied=denied):
            return {"service": service, "denied": denied}
        case SetServiceGrant(service=service) | RenewService(service=service):
            return {"service": service}
        case SetTrial(trial_id=trial_id, is_open=is_open):
            return {"trial": trial_id, "open": is_open}
        case _:
            return _ca_subject(command)


def _ca_subject(command: Command) -> dict[str, Any]:
    match command:
        case BeginReturn(readmits=root_ids):
            return {"readmitted": root_ids}
        case DistrustRoot(root_id=root_id) | BeginChange(distrusts=root_id) if root_id:
            return {"distrusted": root_id}
        case PruneRoots(root_ids=root_ids, request_id=request_id) if request_id:
            return {"withdrawn": root_ids}
        case AbortChange(reason=reason):
            return {"reason": reason}
        case EndCleanup(root_id=root_id, epoch=epoch):
            return {"root": root_id, "epoch": str(epoch)}
        case _:
            return _revocation_subject(command)


def _revocation_subject(command: Command) -> dict[str, Any]:
    match command:
        case BeginRevocation(stolen=stolen, root_ids=root_ids):
            barred = {"barred": _principal(stolen.login)} if stolen.bars_login and stolen.login else {}
            job = _of_update(command.update) if isinstance(command, BeginSteeredRevocation) else {}
            return {"revoked": str(stolen), "roots": root_ids, **barred, **job}
        case SteerRevocation(update=update):
            return _of_update(update)
        case DismissProcesses(title=title, exemption=exemption):
            return {"dismissed": title, "processes": len(exemption.ids)}
        case _:
            return {}


def _of_update(update: JobUpdate) -> dict[str, Any]:
    settle = {} if update.settle is None else {"settle": f"{update.settle:g}s"}
    return {"on_hold": update.is_held, "skipped": len(update.skip.ids), "delivered": update.delivered, **settle}


def _settings(topic: _Topic, subject: Mapping[str, Any], state: CAState) -> Mapping[str, object]:  # noqa: C901, PLR0911 - one case for each topic
    """Return the values of a topic in one state. ``subject`` names the token, host or other object of the command."""
    state = structs.replace(state, **_OMITTED)
    acl = state.acl
    match topic:
        case _Topic.CA:
            return _authority(state)
        case _Topic.CLUSTER:
            counts = {"tokens": len(acl.tokens), "policies": len(acl.policies)}
            return {**_authority(state), **counts, "mode": acl.mode and str(acl.mode)}
        case _Topic.MODES:
            return {"level": state.level, "mode": acl.mode and str(acl.mode)}
        case _Topic.TOKEN:
            return _token(acl.tokens.get(subject["token"]))
        case _Topic.POLICY:
            return _policy(acl.policies.get(subject["policy"]))
        case _Topic.AUTH_METHOD:
            return _auth_method(acl.auth_method(subject["auth_method"]))
        case _Topic.BINDING_RULE:
            return _without_indexes(acl.binding_rules.get(subject["binding_rule"]))
        case _Topic.HOST:
            return _host(acl.host(subject["host"]))
        case _Topic.BAR:  # the subject of the line says all
            return {}
        case _Topic.SERVICE:
            return _service(state, subject["service"])
        case _Topic.PARTNER:
            return _partner(partner_named(state, subject["partner"]))
        case _:
            assert_never(topic)


def _service(state: CAState, service: str) -> Mapping[str, object]:
    grant = grants_of(state).services.get(service, NO_GRANT)
    return {
        "denied": service in state.denied,
        "names": _names(grant.claims),
        "ttl": grant.ttl or None,
        "key_type": key_types_of(grants_of(state)).get(service),
    }


def _names(claims: tuple[Claim, ...]) -> tuple[str, ...] | None:
    return tuple(f"{each.service}={each.name}{' (shared)' if each.shared else ''}" for each in claims) or None


def _token(token: Token | None) -> Mapping[str, object]:
    if token is None:
        return {}
    return {
        "description": token.description,
        "policies": token.policies,
        "services": tuple(each.service for each in token.service_identities),
        "expires": token.expires_at,
        "login": f"{token.auth_method} {token.subject}" if token.auth_method else None,
    }


def _login_subject(command: LoginCommand | BarCommand | SetNameBar) -> dict[str, Any]:
    match command:
        case SetAuthMethod(method=AuthMethod(name=name)) | DeleteAuthMethod(name=name):
            return {"auth_method": name}
        case SetBindingRule(rule=BindingRule(id=rule_id)) | DeleteBindingRule(rule_id=rule_id):
            return {"binding_rule": rule_id}
        case SetHost(host=Host(id=host_id), token=Token(accessor_id=accessor_id)):
            return {"host": host_id, "token": accessor_id}
        case (
            SetHost(host=Host(id=host_id))
            | DeleteHost(host_id=host_id)
            | DismissHost(host_id=host_id)
            | MarkDeparture(host_id=host_id)
        ):
            return {"host": host_id}
        case AddBar(principal=principal) | Readmit(principal=principal):
            return {"barred" if isinstance(command, AddBar) else "unbarred": _principal(principal)}
        case SetNameBar(name=name, is_barred=is_barred):
            return {"barred_names" if is_barred else "unbarred_names": [name]}
        case _:
            assert_never(command)


def _auth_method(method: AuthMethod | None) -> Mapping[str, object]:
    if method is None:
        return {}
    return _without_indexes(structs.replace(method, config=public_part(method.config)))


def _without_indexes(item: AuthMethod | BindingRule | None) -> Mapping[str, object]:
    if item is None:
        return {}
    return {name: value for name, value in to_builtins(item).items() if "index" not in name}


def _host(host: Host | None) -> Mapping[str, object]:
    if host is None:
        return {}
    optional = {name: value for name in ("name", "uses", "joined_with", "kept_until") if (value := getattr(host, name))}
    optional["ephemeral"] = host.is_ephemeral or None
    optional["names"] = _names(host.claims or ())
    optional["machine"] = _principal(host.principal) if host.principal else None
    return {"services": host.services, "joined": host.expires_at is None, **optional}


def _principal(principal: Principal) -> Mapping[str, object]:
    return structs.asdict(principal)


def _partner(partner: Partner | None) -> Mapping[str, object]:
    if partner is None:
        return {}
    return {
        "services": partner.services,
        "profile": partner.endpoint.profile,
        "urls": partner.endpoint.shown_urls,
        "endpoint_id": partner.endpoint.spiffe_id or None,
        "authorities": partner.remote and partner.remote.authorities,
        "roots": tuple(map(der_fingerprint, partner.bundle.roots)),
        "jwt_keys": tuple(each.id for each in partner.bundle.jwt_keys),
    }


def _policy(policy: Policy | None) -> Mapping[str, object]:
    if policy is None:
        return {}
    return {
        "name": policy.name,
        "description": policy.description,
        "rules": policy.rules,
        "datacenters": policy.datacenters,
    }


def _authority(state: CAState) -> Mapping[str, object]:
    found: dict[str, object] = {"roots": tuple(root.id for root in state.roots)}
    if state.pending_key:
        found["csr"] = state.pending_key.csr
    if (active := state.active_root) is not None:
        found |= {"active_root": active.id, "signing_key": active.signing_key_id}
    if state.jwt and state.jwt.settings:
        found |= {f"jwt_{name}": value for name, value in structs.asdict(state.jwt.settings).items()}
        found["jwt_keys"] = tuple(each.public.id for each in state.jwt.keys)
    if labels := tuple(keys_in_use(state)):
        found["device_keys"] = labels
    if state.configuration is None:
        return found
    stored = state.configuration.stored
    secrets = {name: _SealedSetting(value) for name, value in stored.secrets}
    return {**found, "provider": stored.provider, **json.loads(stored.given), **secrets}


def _shown(value: object, other: object) -> object:
    if isinstance(value, Secret | _SealedSetting):
        return REDACTED
    if isinstance(value, tuple) and isinstance(other, tuple) and max(len(value), len(other)) > _LONG_LIST:
        common = set(map(str, other))  # otherwise the limit of a line could cut off the very change
        own = tuple(each for each in value if str(each) not in common)
        return (*own, f"{len(value) - len(own)} unchanged") if len(own) < len(value) else value
    if isinstance(value, str) and isinstance(other, str) and max(len(value), len(other)) > _LONG_TEXT:
        pairs = zip(value.split("\n")[:-1], other.split("\n")[:-1], strict=False)
        same = len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))
        return f"{same} lines unchanged\n" + value.split("\n", same)[-1] if same else value
    return value
