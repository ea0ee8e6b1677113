"""The rows of ``caserver review``: one for each object that gives access. Pure functions of the answers of the API.

A thief chooses names and descriptions. So a row begins with the ID and the permissions, and they decide its section.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from hashlib import sha256
from typing import TYPE_CHECKING

from caserver.cli.access.management import (
    is_management,
    managing_policies,
    permissions,
    rights_of,
)
from caserver.cli.ca.partner_sources import fingerprints, source_lines
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID
from caserver.server.state.stored.login import HOST_METHOD

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyAnswer, TokenAnswer
    from caserver.common.answers.ca import Configuration
    from caserver.common.answers.ca_status import CAStatus
    from caserver.common.answers.federation import Partner
    from caserver.common.answers.grants import ServiceGrant
    from caserver.common.answers.hosts import HostAnswer
    from caserver.common.answers.jwts import Issuer
    from caserver.common.answers.login import AuthMethodAnswer, BindingRuleAnswer
    from caserver.common.answers.servers import RaftServer

MANAGEMENT = "management-token"
LOGINS = "logins"
_HOST_TOKEN_LIFE = timedelta(hours=1)
_VALUE_MAX = 200  # characters of a setting; a longer one is shown by its hash


@dataclass(frozen=True, slots=True)
class Row:
    """One object."""

    kind: str
    id: str
    facts: str
    document: object = None  # as the API has it
    description: str = ""
    more: tuple[str, ...] = ()  # further lines
    created: str = ""
    edits: tuple[str, ...] | None = ()  # its names in the record of edits, if not KIND/ID; None: it has no record
    is_routine: bool = False  # it is not shown


def access_rows(tokens: list[TokenAnswer], policies: list[PolicyAnswer], own: str) -> Iterator[Row]:
    """Yield the rows of tokens and policies. ``own`` is the accessor ID of the caller."""
    managing = managing_policies(policies)
    logins: dict[str, list[TokenAnswer]] = {}
    for each in sorted(tokens, key=lambda token: -token["CreateIndex"]):
        if not _is_plain_login(each):
            yield _token(each, MANAGEMENT if is_management(each, managing) else "token", own)
        elif each["AuthMethod"] != HOST_METHOD:
            logins.setdefault(f"by {each['AuthMethod']}: {rights_of(each)}", []).append(each)
    for facts, group in logins.items():
        edits = (f"auth-method/{group[0]['AuthMethod'].lower()}",)
        yield Row(LOGINS, "", f"{len(group)} {facts}", group, created=group[0]["CreateTime"], edits=edits)
    for policy in policies:
        rules = permissions(policy)
        facts = f"{policy['Name']}: {'unreadable rules' if rules is None else ', '.join(rules) or 'no rules'}"
        yield Row("policy", policy["ID"], facts, policy, is_routine=policy["ID"] == MANAGEMENT_ID)


def _is_plain_login(token: TokenAnswer) -> bool:
    """Return whether a token is as its login has made it. A thief can give the token of a host a policy, too."""
    if not token.get("AuthMethod") or token.get("Policies") or token["ModifyIndex"] != token["CreateIndex"]:
        return False
    if not (ends := token.get("ExpirationTime")):
        return False
    life = datetime.fromisoformat(ends) - datetime.fromisoformat(token["CreateTime"])
    return token["AuthMethod"] != HOST_METHOD or life <= _HOST_TOKEN_LIFE


def _token(token: TokenAnswer, kind: str, own: str) -> Row:
    name, rights = token["AccessorID"], rights_of(token)
    notes = {own: "YOURS", ANONYMOUS_ID: "EVERY CALLER WITHOUT A TOKEN"}.get(name, token["CreateTime"])
    login = f", login by {token['AuthMethod']}" if token.get("AuthMethod") else ""
    return Row(
        kind,
        name,
        f"{notes}  {rights or 'no permissions'}{login}",
        token,
        description=token["Description"],
        created=token["CreateTime"],
        edits=(f"token/{name}", *(f"policy/{each['ID']}" for each in token.get("Policies", ()))),
        is_routine=name == ANONYMOUS_ID and not rights,
    )


def host_rows(hosts: list[HostAnswer]) -> Iterator[Row]:
    """Yield the rows of hosts and join tokens."""
    for each in sorted(hosts, key=lambda host: (host.get("Name", ""), host["ID"])):
        names = (*each["Services"], *each.get("DNSNames", ()), *each.get("IPAddresses", ()))
        facts = f"{each.get('Name') or '-'}: {', '.join(names)}"
        if not each["Joined"]:
            facts += f"; uses left: {each.get('Uses', 1)}, until {each['ExpirationTime']}"
        elif machines := each.get("Machines"):
            facts += f"; at {', '.join(machine['Address'] for machine in machines)}"
        kind, edits = "host" if each["Joined"] else "join-token", (f"host/{each['ID']}",)
        yield Row(kind, each["ID"], facts, each, each["Description"], created=each["CreateTime"], edits=edits)


def method_row(method: AuthMethodAnswer) -> Row:
    """Return the row of an auth method."""
    edits = (f"auth-method/{method['Name'].lower()}",)
    return Row("auth-method", method["Name"], _settings(method["Config"]), method, edits=edits)


def rule_row(rule: BindingRuleAnswer) -> Row:
    """Return the row of a binding rule."""
    condition = f"if {rule['Selector']}" if rule["Selector"] else "to every login"
    return Row("binding-rule", rule["ID"], f"{rule['AuthMethod']} gives {rule['BindName']} {condition}", rule)


def partner_row(partner: Partner) -> Row:
    """Return the row of a partner."""
    facts = f"{partner['Profile']}, accepted by {', '.join(partner['Services']) or 'no service'}"
    return Row("partner", partner["TrustDomain"], facts, partner, more=tuple(source_lines(partner)))


def grant_row(grant: ServiceGrant) -> Row:
    """Return the row of a grant."""
    facts = (*grant["DNSNames"], *grant["IPAddresses"], *([f"TTL {grant['TTL']}"] if grant["TTL"] else ()))
    facts += (f"key type {grant['KeyType']}",) if "KeyType" in grant else ()
    return Row("grant", grant["Service"], ", ".join(facts), grant)


def server_row(server: RaftServer) -> Row:
    """Return the row of a server. The list of servers has no times."""
    role = "leader" if server["Leader"] else "voter" if server["Voter"] else "no vote"
    return Row("server", server["Node"], f"{server['Address']}, {role}", server, edits=None)


def status_rows(status: CAStatus) -> Iterator[Row]:
    """Yield the rows of roots and denials."""
    for each in status["Roots"]:
        role = "active" if each["Active"] else "distrusted" if each["DistrustedAt"] else "former"
        yield Row("root", each["ID"], role, each)
    yield from (Row("denial", each, "gets no new leaf") for each in status["DeniedServices"])


def mode_row(settings: Mapping[str, object]) -> Row:
    """Return the row of the ACL mode, from the settings of a server."""
    mode = {name: settings.get(name) for name in ("ACLsEnabled", "ACLDefaultPolicy")}
    is_on, default = mode.values()
    facts = f"ACLs: on, {default} by default" if is_on else "ACLs: unknown" if is_on is None else "ACLs: OFF"
    return Row("mode", "", facts, mode)


def configuration_row(configuration: Configuration) -> Row:
    """Return the row of the CA configuration."""
    facts = f"CA: provider {configuration['Provider']}; {_settings(configuration['Config'] or {})}"
    return Row("configuration", "", facts.removesuffix("; "), configuration)


def issuer_row(issuer: Issuer) -> Row:
    """Return the row of the issuer of JWT-SVIDs."""
    facts = f"on, TTL {issuer['TTL']}, URL {issuer['URL'] or 'none'}" if issuer["Enabled"] else "off"
    return Row("issuer", "", f"JWT-SVIDs: {facts}", issuer)


def _settings(settings: Mapping[str, object]) -> str:
    return ", ".join(f"{name}={_value(value)}" for name, value in settings.items() if value not in (None, ""))


def _value(value: object) -> str:
    text = json.dumps(value, separators=(",", ":"), sort_keys=True)
    is_short = len(text) <= _VALUE_MAX and "-----BEGIN" not in text
    return text if is_short or "://" in text[:10] else f"sha256:{fingerprints([sha256(text.encode()).hexdigest()])}"
