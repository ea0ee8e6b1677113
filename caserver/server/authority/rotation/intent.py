"""Step 1 of a rotation: plan the change. This part reads what a request asks for, in the state in which the change begins.

Every kind of planned change has a function here. Planning, preparation and activation are the same for all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import assert_never

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_public_key
from msgspec import Struct
from msgspec.structs import replace

from caserver.errors import Conflict, InvalidConfig
from caserver.pki.given_chain import in_order, read_chain, with_key
from caserver.pki.keys import public_key_der
from caserver.remedies import outside, run
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.rotation.former_roots import (
    configuration_with,
    latest_former,
    with_root,
    without_own_root,
)
from caserver.server.ca_settings.configuration import CAConfiguration, parse_update
from caserver.server.keys.private_keys import OperatorKey
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    Effect,
    InstallChain,
    RenewIntermediate,
    RotateRoot,
    UndoRotation,
)
from caserver.server.operations.post_quantum import Consent
from caserver.server.state.stored.model import CAState, KeyName, RootID
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage

AnyChange = ChangeConfiguration | InstallChain | RotateRoot | RenewIntermediate | UndoRotation | DistrustRoot


class Intent(Struct, frozen=True):
    """The configuration to put in force, and the least effect that is wanted."""

    configuration: CAConfiguration
    at_least: Effect = Effect.NOTHING
    reason: str = "a new one was requested"  # for ``at_least``
    returns_to: RootID = RootID("")  # a listed root to activate again
    distrusts: RootID = RootID("")  # the active root, if its key is compromised
    force: bool = False  # the operator accepts a failed proof
    may_readmit: bool = False  # the operator allows the return of a withdrawn external root
    readmits: tuple[RootID, ...] = ()  # as in ``BeginReturn``; the plan sets it
    is_same_backend: bool = False  # the intermediate in use has signed at the new address; the plan sets it
    consent: Consent = Consent()  # for the trial of a change to ML-DSA


def read_intent(request: AnyChange, state: CAState, *, stored: CAConfiguration, keys: CAKeys, now: int) -> Intent:
    """Return what ``request`` asks for. InvalidConfig with all faults; Conflict if its index is stale.

    ``stored`` is the configuration in force, with its secrets.
    """
    if not isinstance(request, ChangeConfiguration):
        check_index(state, request.cas, 0)
    match request:
        case ChangeConfiguration(body=body, patch=patch, cas=cas):
            update = parse_update(
                body.reveal(), keys.providers, stored=stored, cluster_id=state.cluster_id, patch=patch
            )
            check_index(state, cas, update.modify_index)
            return Intent(update.configuration, consent=request.consent or Consent())
        case InstallChain(chain=text, without_cross_signing=without, allow_withdrawn_root=allowed):
            wanted = with_root(stored, keys, *_key_and_chain(text, state, stored, keys))
            return Intent(replace(wanted, force_without_cross_signing=without), may_readmit=bool(allowed))
        case RotateRoot(without_cross_signing=without):
            return Intent(without_own_root(stored, without_cross_signing=without), Effect.ROTATE)
        case RenewIntermediate():
            _require_renewable(state, stored)
            return Intent(stored, Effect.RENEW)
        case UndoRotation():
            former = latest_former(state, now)
            wanted = configuration_with(former, stored, keys)
            return Intent(
                wanted,
                Effect.ROTATE,
                "the former root was requested",
                returns_to=former.id,
                consent=request.consent or Consent(),
            )
        case DistrustRoot(root_id=root_id):
            active = state.active_root
            if active is None or root_id not in {"", active.id}:
                raise Conflict("the root is not active any more; repeat the command")
            wanted = without_own_root(stored, without_cross_signing=False)
            return Intent(wanted, Effect.ROTATE, f"the root {active.id} is distrusted", distrusts=active.id)
        case _:
            assert_never(request)


def check_index(state: CAState, cas: int | None, modify_index: int) -> None:
    """Raise Conflict unless the configuration still has the index that the caller read (0: there was none)."""
    current = state.configuration_index
    for wanted in (cas, modify_index or None):
        if wanted is not None and wanted != current:
            raise Conflict(
                f"the configuration is at index {current}, not {wanted}: it was changed meanwhile; "
                "read it again and repeat the change with its ModifyIndex"
            )


def _require_renewable(state: CAState, stored: CAConfiguration) -> None:
    if stored.settings.has_intermediate:
        return
    if state.active_root is not None and lineage(state.active_root).given:
        signed = outside("have its output signed, and save the certificates as chain.pem")
        remedy = run("roots csr").then(signed).then(run("roots install-chain chain.pem"))
        raise InvalidConfig("only the owner of the root can renew the intermediate").with_remedy(remedy)
    remedy = run("rotate", to="get a new key")
    raise InvalidConfig("the provider has no intermediate, its root signs leaves").with_remedy(remedy)


def _keys_for_chains(
    state: CAState, stored: CAConfiguration, keys: CAKeys
) -> Iterator[tuple[OperatorKey | KeyName, bytes]]:
    """Yield the key of the CSR and an operator's key in use, each with its public key."""
    pending, active = state.pending_key, state.active_root
    if pending:
        yield pending.key_name or keys.seals.open_pending_key(pending).as_operator_key(), pending.public_key
    if stored.private_key is not None:
        yield stored.private_key, public_key_der(stored.private_key.load(trusted=True).public_key())
    elif stored.key_name and stored.custody.own and active is not None:
        yield stored.key_name, key_of(lineage(active).signer)


def _key_and_chain(
    text: str, state: CAState, stored: CAConfiguration, keys: CAKeys
) -> tuple[OperatorKey | KeyName, str]:
    """Return the key that a chain was signed for, and the chain in order. The key is that of the CSR, or the one in use."""
    try:
        pems = read_chain(text)
        for key, der in _keys_for_chains(state, stored, keys):
            if with_key(pems, public_key := load_der_public_key(der)):
                chain = in_order(pems, public_key)
                return key, "".join((*chain.intermediates, chain.root, *chain.others))
    except ValueError as exc:
        raise InvalidConfig(f"{exc}; give the signed certificate, every CA above it, and the root") from exc
    problem = (
        f"no certificate has the key of the CSR {x509.load_pem_x509_csr(state.pending_key.csr.encode()).subject.rfc4514_string()}"
        if state.pending_key
        else "there is no CSR: it was used, discarded or never made"
    )
    raise InvalidConfig(
        f"{problem}; have the output of `caserver roots csr` signed, and give that certificate with its chain"
    )
