"""JSON bodies and answers about the CA, each declared once: names and order of the members are Consul's.

The OpenAPI document is derived from these classes. An answer is built member by member, so that a new field of the state
never becomes public by itself. Secrets of a configuration are stored as ``<redacted>``.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from types import MappingProxyType, SimpleNamespace
from typing import Annotated, Any, Self

import msgspec
from msgspec import UNSET, Meta, UnsetType

from caserver.common.former_sentences.health import expiry_kind
from caserver.common.note_codes import NoteCode
from caserver.common.notes import LISTED_MAX, Note, NoteValue
from caserver.common.problems import ExpiryKind
from caserver.common.text import untrusted_json
from caserver.common.text.fields import Fields, with_go_durations
from caserver.errors import COMMANDS, ErrorCode, InvalidRequest
from caserver.pki.certificates import serial_text
from caserver.server.authority.upkeep.forecast import fails_at, in_order, is_urgent
from caserver.server.config.former_keys import SOURCES, without_sources
from caserver.server.operations import ca
from caserver.server.operations import ca as operations
from caserver.server.operations.ca import Effect, IssuedLeaf
from caserver.server.providers.registry import config_formats
from caserver.server.providers.vault import config_keys as vault_keys
from caserver.server.state.stored.level_numbers import FIRST_LEVEL, HIGHEST_LEVEL
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.stored.model import Configuration as StoredConfiguration
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import offered

SIGN_MAX = 100  # CSRs in one request
_QUOTES = 4  # in an object with one member, whose value contains one text
_EXACT_FLOAT = 1e21  # Go prints whole floats below this without an exponent
_LOW_64_BITS = (1 << 64) - 1
# Go's encoding/json escapes these inside strings; they cannot occur outside of strings.
_GO_ESCAPES = {
    b"<": b"\\u003c",
    b">": b"\\u003e",
    b"&": b"\\u0026",
    "\u2028".encode(): b"\\u2028",
    "\u2029".encode(): b"\\u2029",
}
_INITIALISMS = {
    each.lower(): each
    for each in "ACL ACLs CA CSR CSRs DNS GRPC ID IDs IP JWT PEM TTL UID UIDs URI URL URLs".split()  # noqa: SIM905
}
UNMARSHAL = "Bad request: Request decode failed: "
REF = "#/components/schemas/{name}"  # of a document in the OpenAPI document

_NUMBER = r"[0-9]+(\.[0-9]*)?|\.[0-9]+"
_UNIT = "(ns|us|µs|ms|s|m|h|d|y)"
DURATION = f"^[-+]?(({_NUMBER}){_UNIT}(( ?{_NUMBER}){_UNIT})*|0)$"  # a space only before a digit

PEM = Annotated[str, Meta(description="PEM")]
UUID = Annotated[str, Meta(extra_json_schema={"format": "uuid"})]
Count = Annotated[int, Meta(ge=0)]
Index = Annotated[int, Meta(ge=0, extra_json_schema={"maximum": 2**64 - 1})]
Duration = Annotated[str, Meta(extra_json_schema={"pattern": DURATION}, examples=["30s"])]


def go_name(field: str) -> str:
    """Return the name of a field in JSON: ``SigningKeyID`` for ``signing_key_id``."""
    return "".join(_INITIALISMS.get(word, word.capitalize()) for word in field.split("_"))


class Document(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename=go_name):
    """JSON object of the HTTP API."""

    @classmethod
    def from_attributes(cls, value: object) -> Self:
        """Build the document from the attributes of ``value`` that have the names of its fields."""
        return msgspec.convert(value, cls, from_attributes=True, strict=False)


_ANY_CODE = f"Any code may have `{COMMANDS}`: the command lines that its text advises."
_VALUE_NAMES = "".join(f"\n* `{code}`: {', '.join(code.value_names)}" for code in NoteCode if code.value_names)


class Coded(Document, frozen=True):
    """The facts of a step, warning or effect, for programs."""

    code: NoteCode
    values: Annotated[
        dict[str, NoteValue],
        Meta(description=f"A list has only its first {LISTED_MAX} names. {_ANY_CODE}\n{_VALUE_NAMES}"),
    ]

    @classmethod
    def of(cls, note: Note) -> Coded:
        """Build the document."""
        return cls(note.code, dict(note.values))


Codes = Annotated[tuple[Coded, ...], Meta(description="One for each text of the member with that name, in its order.")]


def codes_of(notes: Iterable[Note]) -> Codes:
    """Return the member that stands beside a list of sentences."""
    return tuple(map(Coded.of, notes))


def code_of(note: Note) -> Coded | None:
    """Return the member that stands beside one sentence; None if that is empty."""
    return Coded.of(note) if note else None


def instant(epoch: float) -> datetime:
    """Return epoch seconds as an instant, which JSON shows like ``2026-11-23T10:46:51Z``."""
    return datetime.fromtimestamp(epoch, UTC)


def decode[BodyT: "Document"](
    body: str,
    kind: type[BodyT],
    heading: str,
    *,
    ignored: Iterable[str] = (),
    unsupported: Mapping[str, str] = MappingProxyType({}),
) -> BodyT:
    """Decode a request body like Go: names may have any case, and null counts as absent.

    InvalidRequest begins with ``heading``, or is the text of an ``unsupported`` member that has a value.
    """
    dropped = {each.lower(): "" for each in ignored} | {name.lower(): error for name, error in unsupported.items()}
    try:
        return msgspec.convert(_declared(untrusted_json.decode(body), _type_of(kind), dropped), kind)
    except ValueError as exc:  # also from msgspec
        raise InvalidRequest(f"{heading}{exc}") from exc


_type_of = cache(msgspec.inspect.type_info)


def _declared(value: object, kind: msgspec.inspect.Type, dropped: Mapping[str, str]) -> object:
    """Return ``value`` with the declared names of its members, and without null and ``dropped`` ones.

    The names in a free mapping stay as they are. InvalidRequest if a dropped member has a value and an error.
    """
    if isinstance(kind, msgspec.inspect.VarTupleType) and isinstance(value, list):
        return [_declared(each, kind.item_type, dropped) for each in value]
    if not isinstance(kind, msgspec.inspect.StructType) or not isinstance(value, dict):
        return value
    members = {each.encode_name.lower(): each for each in kind.fields}
    found: dict[str, object] = {}
    for key, each in value.items():
        member, error = members.get(key.lower()), dropped.get(key.lower())
        if each and error:
            raise InvalidRequest(error)
        if each is None or error is not None:
            continue
        name = key if member is None else member.encode_name
        if name in found:
            raise ValueError("a key is given twice in one object, in different case")
        found[name] = each if member is None else _declared(each, member.type, dropped)
    return found


def render(document: object, *, pretty: bool = False) -> bytes:
    """Encode as Consul does: compact without a final newline, or indented by 4 spaces with a newline."""
    body = msgspec.json.encode(document, enc_hook=_sentence)
    if pretty:
        body = msgspec.json.format(body, indent=4) + b"\n"
    for character, escape in _GO_ESCAPES.items():
        if character in body:
            body = body.replace(character, escape)
    return body


def _sentence(value: object) -> str:
    if not isinstance(value, Note):
        raise NotImplementedError(type(value).__name__)
    return str(value)


def go_float(value: float) -> float | int:
    """Return whole floats as integers: Go prints them without a point."""
    return int(value) if float(value).is_integer() and abs(value) < _EXACT_FLOAT else value


class Root(Document, frozen=True):
    """Root certificate of the CA with its intermediate certificates."""

    id: str
    name: str
    serial_number: Annotated[int, Meta(description="Low 64 bits of the serial number.")]
    signing_key_id: str
    external_trust_domain: str
    not_before: datetime
    not_after: datetime
    root_cert: PEM
    intermediate_certs: tuple[PEM, ...] | None
    active: bool
    private_key_type: str
    private_key_bits: Count
    create_index: Count
    modify_index: Count

    @classmethod
    def of(cls, state: CAState, root: CARoot) -> Root:
        """Build the document of one root."""
        return cls(
            id=root.id,
            name=root.name,
            serial_number=root.serial & _LOW_64_BITS,
            signing_key_id=root.signing_key_id,
            external_trust_domain=state.cluster_id or "",
            not_before=instant(root.not_before),
            not_after=instant(root.not_after),
            root_cert=root.pem,
            intermediate_certs=offered(state, root) or None,
            active=root.active,
            private_key_type=root.key_type,
            private_key_bits=root.key_bits,
            create_index=root.create_index,
            modify_index=root.modify_index,
        )


class Roots(Document, frozen=True):
    """Trust bundle."""

    active_root_id: str
    trust_domain: str
    roots: tuple[Root, ...]

    @classmethod
    def of(cls, state: CAState) -> Roots:
        """Build the trust bundle of a state."""
        return cls(
            active_root_id="" if state.active_root is None else state.active_root.id,
            trust_domain=state.trust_domain or "",
            roots=tuple(Root.of(state, root) for root in state.roots),
        )


def pem_bundle(state: CAState) -> bytes:
    """Return all roots as one PEM file, the active one first, each followed by the intermediate that Vault has below it.

    Leaves carry the cross-signed certificates. In a trust bundle, OpenSSL could follow them in a circle. They also
    carry the chain below an external root, so that its renewal leaves the file as it is.
    """
    roots = sorted(state.roots, key=lambda each: not each.active)
    pems = (pem for root in roots for pem in (root.pem, root.pem if lineage(root).given else lineage(root).issuer))
    blocks = dict.fromkeys(pem.strip() + "\n" for pem in pems)
    return "".join(blocks).encode()


class CSR(Document, frozen=True):
    """Request for the certificate of an intermediate."""

    csr: Annotated[str, Meta(description="PEM; empty after it was discarded.")]
    warnings: Annotated[tuple[str, ...], Meta(description="What to change before it is signed.")]
    warning_codes: Codes


class Configuration(Document, frozen=True):
    """CA configuration."""

    provider: str
    config: Annotated[
        msgspec.Raw,
        Meta(
            description="Keys and values as the caller wrote them; secrets read <redacted>.",
            extra_json_schema={"type": "object"},
        ),
    ]
    state: dict[str, str] | None
    force_without_cross_signing: bool
    create_index: Count
    modify_index: Count

    @classmethod
    def of(cls, configuration: StoredConfiguration, *, level: int = HIGHEST_LEVEL) -> Configuration:
        """Build the document; the keys of Config are in the order of a Go map."""
        stored = configuration.stored
        config = json.loads(stored.given, object_pairs_hook=_sorted_object, parse_float=_go_number)
        # Clients write this answer back, and a server that knows only the first level refuses the sources.
        if stored.provider == "vault" and level > FIRST_LEVEL:
            vault = vault_keys.read(Fields(config))
            given = {
                "AddressSource": vault.address,
                "TokenSource": vault.token or vault.token_file or vault.auth_method,
            }
            sources = [(key, name) for key, name in SOURCES.items() if given[key] is None]
            config = _sorted_object([*without_sources(config).items(), *sources])
        return cls(
            provider=stored.provider,
            # Not left to msgspec: a caller may have written integers above 64 bits.
            config=msgspec.Raw(json.dumps(config, ensure_ascii=False, separators=(",", ":")).encode()),
            state=None,
            force_without_cross_signing=stored.force_without_cross_signing,
            create_index=configuration.create_index,
            modify_index=configuration.modify_index,
        )


def writable(body: str) -> str:
    """Return the body of a configuration without the read-only keys that ``Configuration.of`` adds.

    Days become hours, because the leader may run a former release.
    """
    with suppress(ValueError):  # the leader reports it
        if isinstance(given := untrusted_json.decode(body), dict):
            kept = {
                key: with_go_durations(without_sources(value)) if isinstance(value, dict) else value
                for key, value in given.items()
            }
            return body if kept == given else json.dumps(kept, ensure_ascii=False)
    return body


def _sorted_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return dict(sorted(pairs))


def _go_number(digits: str) -> float | int:
    return go_float(float(digits))


class Leaf(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Leaf certificate of a service with its chain."""

    serial_number: str
    cert_pem: PEM
    private_key_pem: Annotated[str, Meta(description="PEM; absent if the caller made the key.")] = ""
    service: str
    service_uri: str
    valid_after: datetime
    valid_before: datetime
    create_index: Count
    modify_index: Count
    revision: Annotated[
        str, Meta(description="Of its grant, only for comparison; absent unless its service or host has one.")
    ] = ""

    @classmethod
    def of(cls, leaf: IssuedLeaf, key_pem: str = "", *, index: int = 0) -> Leaf:
        """Build the document; ``key_pem`` is the private key if the server made it."""
        return cls(
            serial_number=serial_text(leaf.serial),
            cert_pem=leaf.chain_pem,
            private_key_pem=key_pem,
            service=leaf.service,
            service_uri=leaf.service_uri,
            valid_after=instant(leaf.not_before),
            valid_before=instant(leaf.not_after),
            create_index=leaf.index,
            modify_index=index or leaf.index,
            revision=leaf.revision or "",
        )


class NotSigned(Document, frozen=True):
    """Error of one CSR in a list."""

    error: str
    status: Annotated[int, Meta(description="HTTP status that this CSR alone would have had.")]
    code: Annotated[str, Meta(description="As in the header X-Caserver-Error.")]
    values: Annotated[dict[str, str], Meta(description="The values of the code.")]


_RESULTS = {"items": {"oneOf": [{"$ref": REF.format(name=name)} for name in ("Leaf", "NotSigned")]}}
SignResults = Annotated[list[Any], Meta(description="One result for each CSR, in order.", extra_json_schema=_RESULTS)]


class Cleanup(Document, frozen=True):
    """Leftovers at a former CA provider."""

    id: str
    provider: str
    address: str
    namespace: str
    path: str
    left: tuple[str, ...]
    not_before: datetime
    reason: str


class Cleanups(Document, frozen=True):
    """Pending cleanups."""

    cleanups: tuple[Cleanup, ...]


class Expiry(Document, frozen=True):
    """Something that expires, and who acts before that."""

    subject: str
    action: str
    act_at: Annotated[datetime, Meta(description="When caserver acts, or until when a person must act.")]
    expires_at: datetime
    automatic: Annotated[bool, Meta(description="Whether caserver acts by itself.")]
    problem: Annotated[str, Meta(description="Why the automatic action fails now.")]
    urgent: Annotated[bool, Meta(description="Whether a person must act within a week.")]
    kind: Annotated[str, Meta(description=f"One of {', '.join(ExpiryKind)}.")]

    @classmethod
    def of(cls, expiry: ca.Expiry, now: int) -> Expiry:
        """Build the document."""
        return cls(
            subject=expiry.subject,
            action=expiry.action,
            act_at=instant(expiry.act_at),
            expires_at=instant(expiry.expires_at),
            automatic=expiry.automatic,
            problem=expiry.problem,
            urgent=is_urgent(expiry, now),
            kind=expiry.kind or expiry_kind(expiry.subject),
        )


class Forecast(Document, frozen=True):
    """Everything that expires, in the order in which somebody acts."""

    fails_at: Annotated[
        datetime | None, Meta(description="When the first event here makes something fail if nobody acts; null: never.")
    ]
    events: tuple[Expiry, ...]
    unchecked_servers: Annotated[
        tuple[str, ...],
        Meta(description="Servers that did not answer: it is unknown when their HTTPS certificates expire."),
    ]

    @classmethod
    def of(cls, expiries: Sequence[ca.Expiry], now: int, *, unchecked: Sequence[str]) -> Forecast:
        """Build the document."""
        events, fails = tuple(Expiry.of(each, now) for each in in_order(expiries)), fails_at(expiries)
        return cls(None if fails is None else instant(fails), events, tuple(unchecked))


class Success(Document, frozen=True):
    """Answer to a completed action."""

    success: bool = True


class SettingChange(Document, frozen=True):
    """Changed setting of the CA configuration; secrets read <redacted>."""

    key: str
    former: Annotated[str, Meta(description="Empty if there was none.")] = msgspec.field(name="From")
    wanted: Annotated[str, Meta(description="Empty if there is none.")] = msgspec.field(name="To")
    omitted: Annotated[bool, Meta(description="The configuration does not name it: it returned to its default.")]


class RootChange(Document, frozen=True):
    """Rotation from one root to the next."""

    from_root_id: Annotated[str, Meta(description="Empty if there was no root.")]
    to_root_id: Annotated[str, Meta(description="Empty if the root will be generated.")]
    cross_signed: Annotated[bool, Meta(description="Proxies that know only the old root accept new leaves.")]
    chain_certificates: Annotated[int, Meta(description="In a handshake, with the leaf.")]
    chain_bytes: Annotated[int, Meta(description="Their size, about.")]
    leaves: Annotated[int, Meta(description="Live leaves, which are replaced.")]
    reissue_seconds: Annotated[int, Meta(description="Time that this takes at the signing limit, or that pods need.")]
    old_root_removed_at: Annotated[datetime | None, Meta(description="At the earliest.")]


class TrialFinding(Document, frozen=True):
    """Service that refuses ML-DSA chains, or that nobody could check."""

    service: str
    holders: Annotated[tuple[str, ...], Meta(description="The first ones with this reason.")]
    reason: str


class TrialResult(Document, frozen=True):
    """Result of the trial before a change to ML-DSA."""

    root: Annotated[str, Meta(description="The parameter set of the root.")]
    leaves: Annotated[tuple[str, ...], Meta(description="The new parameter sets of the keys of leaves.")]
    accepting: tuple[str, ...]
    refusing: tuple[TrialFinding, ...]
    unchecked: tuple[TrialFinding, ...]


class Plan(Document, frozen=True):
    """Plan of a change, or its result."""

    effect: Annotated[Effect, Meta(description="On the root (rotate), its intermediate (renew), or only the settings.")]
    reason: Annotated[str, Meta(description="Why root or intermediate change.")]
    faults: Annotated[tuple[str, ...], Meta(description="Why the change would be refused.")]
    warnings: tuple[str, ...]
    steps: tuple[str, ...]
    effects: Annotated[tuple[str, ...], Meta(description="What the changed settings do.")]
    changes: tuple[SettingChange, ...]
    modify_index: Annotated[Count, Meta(description="Index of the configuration, for a conditional change.")]
    permissions: Annotated[tuple[str, ...], Meta(description="Lines of the policy that the token of Vault needs.")]
    rotation: RootChange | None
    warning_codes: Codes
    step_codes: Codes
    effect_codes: Codes
    fault_code: Annotated[str, Meta(description="The code of the error whose lines are in Faults; empty without one.")]
    trial: TrialResult | msgspec.UnsetType = msgspec.UNSET

    @classmethod
    def of(cls, plan: operations.Plan) -> Plan:
        """Build the document."""
        members = {name: value for name, value in msgspec.structs.asdict(plan).items() if value is not msgspec.UNSET}
        members |= {
            "warning_codes": codes_of(plan.warnings),
            "step_codes": codes_of(plan.steps),
            "effect_codes": codes_of(plan.effects),
        }
        members.setdefault("fault_code", ErrorCode.OTHER.value if plan.faults else "")
        return cls.from_attributes(SimpleNamespace(**members))


class SignRequest(Document, frozen=True):
    """Certificate signing requests: either one or a list."""

    csr: PEM = ""
    csrs: Annotated[tuple[PEM, ...], Meta(max_length=SIGN_MAX)] = ()
    service: Annotated[str, Meta(description="For CSRs without a SPIFFE ID.")] = ""
    ttl: Annotated[Duration, Meta(description="Shortens the lifetime of the leaves; at least 10m.")] = "0"


def _usual_request(body: str) -> SignRequest | None:
    """Decode an object with one CSR; None for all others, and for errors."""
    if body.count('"') == _QUOTES:  # so no name is given twice
        with suppress(ValueError):
            return _decode_request(body)
    return None


_decode_request = msgspec.json.Decoder(SignRequest).decode


def decode_sign(body: str) -> SignRequest:
    """Decode the body of PUT sign, which is JSON or one PEM text; InvalidRequest."""
    if not body.lstrip().startswith("{"):
        request = SignRequest(csr=body if body.strip() else "")
    else:
        request = _usual_request(body) or decode(body, SignRequest, UNMARSHAL)
    if bool(request.csr) == bool(request.csrs):
        raise InvalidRequest(f'{UNMARSHAL}send one CSR in PEM, {{"CSR": "PEM"}} or {{"CSRs": ["PEM", ...]}}')
    return request


_Provider = Annotated[str, Meta(extra_json_schema={"enum": list(config_formats({}, None))})]


class ConfigurationPatch(Document, frozen=True, kw_only=True):
    """Changes the named settings of the CA; null returns a setting to its default."""

    provider: _Provider | UnsetType = UNSET
    config: Annotated[
        dict[str, Any] | UnsetType | None, Meta(description="Keys of the provider; see `caserver help providers`.")
    ] = UNSET
    state: dict[str, str] | UnsetType | None = UNSET
    force_without_cross_signing: bool | UnsetType | None = UNSET
    create_index: Index | UnsetType = UNSET
    modify_index: Annotated[Index, Meta(description="Above 0: the index that it must still have.")] | UnsetType = UNSET


class ConfigurationChange(ConfigurationPatch, frozen=True, kw_only=True):
    """Replaces the whole CA configuration. Keys are accepted in any case and in snake_case."""

    provider: _Provider
