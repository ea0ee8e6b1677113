"""The bars that a revocation adds, and its warnings about logins and machines. Pure functions."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few, printable
from caserver.errors import InvalidRequest
from caserver.remedies import Remedy, outside, run
from caserver.server.acl.auth_methods import usual_form
from caserver.server.state.machine.bars import is_barred, login_of, logins_of
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL
from caserver.server.state.stored.login import HOST_METHOD, SUBJECT_CLAIM, Principal
from caserver.server.state.stored.model import CAState, Stolen
from caserver.server.state.views.hosts import host_title, machine_methods

_FROM_LOGIN = "the token comes from a login"  # the command line prints this warning last


def with_login(state: CAState, stolen: Stolen) -> Stolen:
    """Record who has got a stolen token. The revocation deletes the token, and the operator may want the bar afterwards."""
    token = state.acl.tokens.get(stolen.id) if stolen.kind == "token" and state.level >= MACHINES_LEVEL else None
    login = token and login_of(state.acl, token)
    return replace(stolen, login=login) if login and login.value else stolen


def new_bar(state: CAState, stolen: Stolen) -> Stolen | None:
    """Return a stolen token with the order to bar its login; None if that is barred. InvalidRequest if no bar can work."""
    if not stolen.login:
        raise InvalidRequest(
            "-bar needs a token that came from the login of a JWT with a subject; nothing has changed. "
            "For the token of a host, use -host. For any other token, leave out -bar"
        )
    if host := state.acl.host_of(stolen.login):
        problem = "the machine of this token has joined as a host since; nothing has changed"
        remedy = run("revoke", f"-host={host.name or host.id}", to="bar it and end its tokens")
        raise InvalidRequest(problem).with_remedy(remedy)
    return None if is_barred(state, stolen.login) else replace(stolen, bars_login=True)


def _barred_by(state: CAState, stolen: Stolen) -> Principal | None:
    """Return the principal that a revocation bars. ``state`` is that before its beginning."""
    host = state.acl.host(stolen.id) if stolen.kind == "host" else None
    return (host and host.principal) or (stolen.bars_login and stolen.login) or None


def bar_steps(state: CAState, stolen: Stolen) -> list[Note]:
    """Describe the bar with which a revocation begins."""
    if (principal := _barred_by(state, stolen)) is None:
        return []
    methods = sorted(
        each.name for each in state.acl.auth_methods.values() if each.config.bound_issuer == principal.issuer
    )
    where = f" at {first_few(methods)}" if methods else ""
    tokens = sum(each.accessor_id != stolen.id for each in logins_of(state.acl, [principal]))
    logins = f" Delete the tokens of logins that may be its own: {tokens}." if tokens else ""
    return [
        Note(
            NoteCode.BAR_SUBJECT,
            f"Block all JWTs of {printable(principal.value)}{where}, until `caserver readmit`.{logins}",
            subject=printable(principal.value),
            methods=methods,
            tokens=tokens,
        )
    ]


def login_warnings(state: CAState, stolen: Stolen) -> list[Note]:
    """Say how the thief may get in again with a JWT. ``state`` is that before the request."""
    if (principal := _barred_by(state, stolen)) is not None:
        return _ways_around(state, principal)
    if stolen.kind == "host":
        return _after_deletion(state, stolen)
    token = state.acl.tokens.get(stolen.id) if stolen.kind == "token" else None
    if token and token.auth_method == HOST_METHOD:
        host = state.acl.host(token.subject)
        return [
            Note(
                NoteCode.HOST_CAN_LOG_IN,
                f"{_FROM_LOGIN} of the host {host_title(host) if host else token.subject}, which can log in again with its key",
                host=token.subject,
            ).with_remedy(run("revoke", f"-host={token.subject}").given("if the thief has that key"))
        ]
    login = stolen.login or (token and login_of(state.acl, token))
    if not login or is_barred(state, login):
        return []
    return [
        Note(
            NoteCode.SUBJECT_CAN_LOG_IN,
            f"{_FROM_LOGIN}, and its subject {printable(login.value) or '(none)'} can log in again and get new leaves. "
            "A revocation also waits for each of its holders, and one may be the thief",
            subject=printable(login.value),
        ).with_remedy(_remedy(state, stolen, login))
    ]


def departure_warnings(state: CAState) -> list[Note]:
    """Name the hosts that no change of the roots waits for. Without systemd, the end of the agent alone passes for a shutdown."""
    if not (left := sorted(host_title(each) for each in state.acl.hosts.values() if each.kept_until)):
        return []
    return [
        Note(
            NoteCode.HOSTS_SHUT_DOWN,
            "these hosts have reported a shutdown, so nothing waits for them. If a program still runs on one, it trusts the "
            f"old roots until you start its agent: {first_few(left)}",
            hosts=left,
        )
    ]


def _after_deletion(state: CAState, stolen: Stolen) -> list[Note]:
    """The state forgets the machine of a deleted host, so the revocation of that host cannot bar the machine."""
    if stolen.name or state.acl.host(stolen.id) or not machine_methods(state):
        return []
    return [
        Note(
            NoteCode.MACHINE_NOT_BARRED,
            "this host was deleted before, so this revocation bars no machine. If the host had joined with a JWT, and "
            "`caserver barred` lacks its machine, the thief can join again. Then bar the machine with `caserver barred add`, or revoke its new host",
            host=stolen.id,
        )
    ]


def _remedy(state: CAState, stolen: Stolen, login: Principal) -> Remedy:
    if not login.value:
        return outside(
            "a JWT without a subject cannot be barred, so change the binding rule, and revoke the token of a new login"
        )
    if state.level < MACHINES_LEVEL:
        return run("upgrade finish", to="bar that subject").then(outside("revoke one of its tokens with -bar"))
    scope = ", also for its honest users, because a subject may be a whole role" if login.claim == SUBJECT_CLAIM else ""
    return run("revoke", f"-accessor-id={stolen.id}", "-bar", to=f"bar that subject{scope}")


def _ways_around(state: CAState, principal: Principal) -> list[Note]:
    """Name the auth methods that accept a JWT without the barred claim, and the hosts that a barred subject may own."""
    methods = (each for each in state.acl.auth_methods.values() if each.config.bound_issuer == principal.issuer)
    others = sorted(
        each.name for each in methods if usual_form(each.config.machine_claim or SUBJECT_CLAIM) != principal.claim
    )
    if not others:
        return []
    if principal.claim == SUBJECT_CLAIM:
        return [
            Note(
                NoteCode.JOINED_HOSTS_STAY,
                f"hosts that have joined with {first_few(others)} keep working; revoke those that belong to this subject",
                methods=others,
            )
        ]
    return [
        Note(
            NoteCode.METHODS_LACK_CLAIM,
            f"these auth methods also accept JWTs of this issuer that lack the claim {printable(principal.claim)}: "
            f"{first_few(others)}. If the thief can get such a JWT, give them the same MachineClaim, and revoke again",
            methods=others,
            claim=printable(principal.claim),
        )
    ]
