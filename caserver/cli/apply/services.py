"""The block ``service``: the granted names, the lifetime and the key type of a service's leaves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from caserver.cli.apply.blocks import Block
from caserver.cli.apply.ca_settings import CASettings, effective
from caserver.cli.apply.cluster import Cluster, Guard, Stored
from caserver.cli.apply.hcl import Table
from caserver.cli.apply.plan import Declarations, Declared, Difference, Kind, Plan, Write, refused_at, without_defaults
from caserver.cli.calls import routes
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import go_duration, short_duration
from caserver.common.text.quoting import first_few
from caserver.pki.granted_names import NAMES_LENGTH_MAX, SERVICE_NAMES_MAX, by_kind, read_address, read_dns_name
from caserver.pki.post_quantum.parameters import LEAF_KEY_TYPES
from caserver.pki.spiffe import check_service_name
from caserver.server.authority.grants.services import SERVICES_MAX
from caserver.server.ca_settings.config_reader import LEAF_TTL_MAX
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import Effective
from caserver.server.state.views.leaf_contents import NameRules, check_ttl

if TYPE_CHECKING:
    from caserver.common.answers.grants import GrantChange, ServiceGrant


class Grant(NamedTuple):
    """All that a service is granted."""

    names: frozenset[str] = frozenset()  # DNS names and IP addresses
    ttl: int = 0  # seconds; 0: LeafCertTTL
    key_type: str = ""


class Service(NamedTuple):
    """A declared grant."""

    grant: Grant
    shared: bool  # the consent that new names have other owners; the cluster does not show it


_NO_GRANT = Grant()
_RIVALS = (NoteCode.NAME_SHARED, NoteCode.NAME_STILL_IN_USE)
_SHARE = "take the name from its owner, and wait until the leaves with that name have expired; or set shared = true if each may pose as the other"
_Difference = Difference[Service, Grant]


class Services(Kind[Service, Grant]):
    """An empty block declares that a service has no grant."""

    key = "service"

    def read(self, name: str, block: Block) -> Service:
        """Read names in their one spelling."""
        with block.checking():
            check_service_name(name)
        names = frozenset((*_names(block, "dns_names", read_dns_name), *_names(block, "ip_addresses", read_address)))
        _check_size(block, names)
        ttl = block.fields.duration("ttl", 0)
        with block.checking("ttl"):
            check_ttl(ttl)
        if ttl > LEAF_TTL_MAX:
            block.fault("ttl", f"{short_duration(ttl)} is too long", f"use at most {short_duration(LEAF_TTL_MAX)}")
        key_type = block.fields.text("key_type", one_of=LEAF_KEY_TYPES) or ""
        shared = block.fields.flag("shared")
        block.finish()
        return Service(Grant(names, int(ttl), key_type), shared)

    def check_together(self, declared: Sequence[Declared[Service]]) -> None:
        """Each owner of a name must consent, so that the order of the writes does not matter."""
        owners: dict[str, list[str]] = {}
        for service in declared:
            for name in service.value.grant.names:
                owners.setdefault(name, []).append(service.name)
        for service in (service for service in declared if not service.value.shared):
            for name in sorted(name for name in service.value.grant.names if len(owners[name]) > 1):
                other = next(owner for owner in owners[name] if owner != service.name)
                remedy = "remove it from one of them, or set shared = true in both if each may pose as the other"
                service.block.fault("", f"{name} also belongs to the service {other}", remedy)
        if len(declared) > SERVICES_MAX:
            declared[SERVICES_MAX].block.fault("", f"is one more than {SERVICES_MAX} services", "use leaf_dns_names")

    def warnings_alone(self, declarations: Declarations) -> Iterator[str]:
        """Warn of grants against the settings of the CA. They are no faults, because a grant outlasts a change of settings."""
        settings = effective({"LeafCertTTL": short_duration(LEAF_TTL_MAX)}, declarations)
        for service in declarations[self.key].values():
            for key, problem in _conflicts(service.name, _NO_GRANT, service.value.grant, settings):
                yield f"{service.block.origin}: {key}: {problem}; `caserver apply` refuses this, unless the cluster has it already"

    def stored(self, cluster: Cluster) -> dict[str, Stored[Grant]]:
        """Read all grants with one request."""
        return {grant["Service"]: _stored(grant) for grant in cluster.read(routes.GET_CA_SERVICES)["Services"]}

    def wanted(self, declared: Declared[Service], _present: Grant | None) -> Grant | None:
        """Return the declared grant: the block is all of it."""
        return None if declared.value.grant == _NO_GRANT else declared.value.grant

    def shown(self, value: Grant) -> Table:
        """Sort the names."""
        names, addresses = by_kind(sorted(value.names))
        ttl = short_duration(value.ttl) if value.ttl else ""
        return without_defaults({"dns_names": names, "ip_addresses": addresses, "ttl": ttl, "key_type": value.key_type})

    def exported(self, values: Mapping[str, Grant]) -> dict[str, Table]:
        """Add the consent for names that several services have."""
        owners = Counter(name for grant in values.values() for name in grant.names)
        return {
            service: {
                **self.shown(grant),
                **without_defaults({"shared": any(owners[name] > 1 for name in grant.names)}),
            }
            for service, grant in values.items()
        }

    def plan(self, plan: Plan, differences: Sequence[_Difference], stored: Mapping[str, Stored[Grant]]) -> None:
        """Delete first, and free each name that moves to another service before that one takes it."""
        edits = [_Edit(plan.cluster, difference) for difference in differences]
        moving = {name for edit in edits for name in edit.lost} & {name for edit in edits for name in edit.gained}
        _ask_leader(plan, edits)
        count = len(stored) + sum(bool(edit.after != _NO_GRANT) - bool(edit.before != _NO_GRANT) for edit in edits)
        if count > SERVICES_MAX:
            plan.refusals.append((self.key, f"{count} services would have a grant; the limit is {SERVICES_MAX}"))
        first: list[Write] = []
        then: list[Write] = []
        for difference, edit in zip(differences, edits, strict=True):
            change = self.change(difference)
            if difference.wanted and edit.lost & moving:
                first.append(Write(change, partial(edit.write, edit.before._replace(names=edit.before.names - moving))))
            (then if difference.wanted else first).append(Write(change, partial(edit.write, edit.after)))
        plan.writes += (*first, *then)


def _names(block: Block, key: str, read: Callable[[str], str]) -> list[str]:
    names = []
    for text in block.fields.texts(key):
        with block.checking(key):
            names.append(read(text))
    return names


def _check_size(block: Block, names: Collection[str]) -> None:
    if len(names) > SERVICE_NAMES_MAX:
        problem = f"the service has {len(names)} names and addresses"
        block.fault("dns_names", problem, f"give at most {SERVICE_NAMES_MAX}")
    elif (length := sum(map(len, names))) > NAMES_LENGTH_MAX:
        problem = f"the names and addresses have {length} characters together"
        block.fault("dns_names", problem, f"give at most {NAMES_LENGTH_MAX}")


def _stored(answer: ServiceGrant) -> Stored[Grant]:
    names = frozenset((*answer["DNSNames"], *answer["IPAddresses"]))
    grant = Grant(names, int(go_duration(answer["TTL"] or "0")), answer.get("KeyType", ""))
    return Stored() if grant == _NO_GRANT else Stored(grant, answer.get("Checksum", 0))


def _conflicts(service: str, before: Grant, after: Grant, settings: Effective) -> Iterator[tuple[str, str]]:
    """Yield key and problem for each new part of a grant that the settings of the CA do not allow."""
    if after.ttl != before.ttl and after.ttl > settings.leaf_ttl:
        yield "ttl", f"{short_duration(after.ttl)} is longer than leaf_cert_ttl, {short_duration(settings.leaf_ttl)}"
    for name in sorted(after.names - before.names):
        if problem := NameRules.of(settings, ()).fault(Claim(service, name)):
            yield "dns_names", problem


class _Edit:
    """The requests that change one grant."""

    def __init__(self, cluster: Cluster, difference: _Difference) -> None:
        self.service = difference.name
        self.before = difference.stored.value or _NO_GRANT
        self.after = difference.wanted or _NO_GRANT
        self.lost = self.before.names - self.after.names
        self.gained = self.after.names - self.before.names
        self.block = difference.block
        self.shared = bool(difference.declared and difference.declared.value.shared)
        self._cluster = cluster
        self._route = routes.PUT_CA_SERVICE_BY_SERVICE.of(self.service)
        self._guard = Guard(cluster, difference.stored, self._read)

    def _read(self) -> Stored[Grant]:
        """The plan of an empty change has the present grant. A list for each write would take quadratic time."""
        nothing: GrantChange = {}
        return _stored(self._cluster.send(self._route, nothing, {"plan": "true"})["Grant"])

    def _body(self, grant: Grant) -> GrantChange:
        present = self._guard.seen.value or _NO_GRANT
        names, addresses = by_kind(sorted(grant.names))
        body: GrantChange = {"DNSNames": list(names), "IPAddresses": list(addresses), "Shared": self.shared}
        if grant.ttl != present.ttl:  # the present one may be longer than LeafCertTTL is now
            body["TTL"] = short_duration(grant.ttl)
        if grant.key_type != present.key_type:
            body["KeyType"] = grant.key_type
        return body

    def planned(self, grant: Grant) -> tuple[list[Note], list[Note]]:
        """Return the effects and the warnings of a change to ``grant``; CallFailed if the leader would refuse it.

        The request shares the new names. So the warnings name all other owners, also those that lose a name in this run.
        """
        body: GrantChange = {**self._body(grant), "Shared": True}
        answer = self._cluster.send(self._route, body, {"plan": "true", **self._cluster.consent})
        effects = notes_of(answer["Effects"], answer.get("EffectCodes"))
        return effects, notes_of(answer["Warnings"], answer.get("WarningCodes"))

    def write(self, grant: Grant) -> None:
        """Store a grant."""
        answer = self._cluster.send(self._route, self._body(grant), self._guard.condition() | self._cluster.consent)
        self._guard.seen = _stored(answer["Grant"])


def _ask_leader(plan: Plan, edits: Sequence[_Edit]) -> None:
    """Let the leader plan each change, and note what it would refuse at the time of the write."""
    present = CASettings().stored(plan.cluster)[""].value or {}
    longest = effective(present, {}).leaf_ttl
    settings = effective(present, plan.declarations)
    answers: dict[_Edit, list[Note]] = {}
    for edit in edits:
        if edit.block and (conflicts := list(_conflicts(edit.service, edit.before, edit.after, settings))):
            for key, problem in conflicts:
                edit.block.fault(key, problem)
            continue
        ttl = edit.before.ttl if edit.after.ttl > longest else edit.after.ttl  # this run raises LeafCertTTL first
        with refused_at(edit.block):
            effects, answers[edit] = edit.planned(edit.after._replace(ttl=ttl))
            plan.effects += (effect for effect in effects if effect.code is not NoteCode.NOTHING_CHANGES)
    _judge_warnings(plan, answers)


def _judge_warnings(plan: Plan, answers: Mapping[_Edit, Sequence[Note]]) -> None:
    """Note the warnings of the leader. A name of another owner is a fault, unless it is shared, or freed by this run."""
    without_leaves = [edit for edit, notes in answers.items() if NoteCode.NO_LIVE_LEAF in (note.code for note in notes)]
    released = {(name, f"the service {edit.service}") for edit in without_leaves for name in edit.lost}
    for edit, notes in answers.items():
        for note in notes:
            if note.code is NoteCode.NO_LIVE_LEAF or _is_released(note, released):
                continue
            if note.code in _RIVALS and edit.block and not edit.shared:
                edit.block.fault("", _rivalry(note), _SHARE)
            else:
                plan.warnings.append(note)
    if services := [edit.service for edit in without_leaves if edit.after != _NO_GRANT]:
        plan.effects.append(f"These services have no leaf yet: {first_few(services)}.")


def _is_released(note: Note, released: Collection[tuple[str, str]]) -> bool:
    if note.code is not NoteCode.NAME_SHARED:
        return False
    return all((note.value("name"), owner) in released for owner in note.names("owners"))


def _rivalry(note: Note) -> str:
    if note.code is NoteCode.NAME_SHARED:
        return f"{note.value('name')} belongs to {', '.join(note.names('owners'))}"
    return note
