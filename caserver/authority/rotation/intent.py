"""Step 1 of a rotation: plan the change. This part reads what a request asks for, in the state in which the change begins.

Every kind of planned change has a function here. Planning, preparation and activation are the same for all of them.
"""

from __future__ import annotations

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from caserver.authority.ca_keys import CAKeys, open_root_key
from caserver.authority.rotation.former_roots import configuration_with, latest_former
from caserver.errors import Conflict, InvalidConfig
from caserver.fields import fold
from caserver.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    Effect,
    RenewIntermediate,
    RotateRoot,
    UndoRotation,
)
from caserver.state.configuration import OWN_ROOT_KEYS, CAConfiguration, parse_update
from caserver.state.model import CAState, RootID

AnyChange = ChangeConfiguration | RotateRoot | RenewIntermediate | UndoRotation | DistrustRoot


class Intent(Struct, frozen=True):
    """The configuration to put in force, and the least effect that is wanted."""

    configuration: CAConfiguration
    at_least: Effect = Effect.NOTHING
    reason: str = "a new one was requested"  # for ``at_least``
    returns_to: RootID = RootID("")  # a listed root to activate again
    distrusts: RootID = RootID("")  # the active root, if its key is compromised


def read_intent(request: AnyChange, state: CAState, *, stored: CAConfiguration, keys: CAKeys) -> Intent:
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
            return Intent(update.configuration)
        case RotateRoot(without_cross_signing=without):
            return Intent(_without_own_root(stored, without_cross_signing=without), Effect.ROTATE)
        case RenewIntermediate():
            if not stored.settings.has_intermediate:
                remedy = "for a new key, run: caserver connect ca rotate"
                raise InvalidConfig(f"the provider has no intermediate, its root signs leaves; {remedy}")
            return Intent(stored, Effect.RENEW)
        case UndoRotation():
            former = latest_former(state)
            wanted = configuration_with(former, open_root_key(former, keys.keyring) if former.own else None, stored)
            return Intent(wanted, Effect.ROTATE, "the former root was requested", returns_to=former.id)
        case DistrustRoot(root_id=root_id):
            active = state.active_root
            if active is None or root_id not in {"", active.id}:
                raise Conflict("the root is not active any more; repeat the command")
            wanted = _without_own_root(stored, without_cross_signing=False)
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


def _without_own_root(stored: CAConfiguration, *, without_cross_signing: bool) -> CAConfiguration:
    own = {fold(key) for key in OWN_ROOT_KEYS}
    return replace(
        stored,
        given={key: value for key, value in stored.given.items() if fold(key) not in own},
        private_key=None,
        root_cert=None,
        force_without_cross_signing=without_cross_signing,
    )
