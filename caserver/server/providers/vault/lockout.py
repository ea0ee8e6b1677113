"""Refused secrets. Vault locks a user after five of them, and then refuses valid ones, too.

Each server therefore counts the failures of each user, also those of dry runs, and causes at most four. A successful login
resets the count, and so do 16 minutes without a failure. The secret in use never pauses, and the fourth failure is reserved
for it. A new secret pauses only after another new secret has failed. A secret that Vault has refused pauses after any
failure, and cannot use the last failure that is open to new secrets. So a wrong secret that is repeated never keeps the
corrected secret from its turn.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from math import ceil, inf

from caserver.common.environment import Clock
from caserver.common.text.fields import Secret
from caserver.common.text.times import format_time
from caserver.remedies import Remedy, outside
from caserver.server.providers.vault.answers import Answer
from caserver.server.providers.vault.endpoint import Login

_WINDOW = 960  # seconds; Vault counts failures until 15 minutes have passed without one
_ALLOWED = 4  # failures within the window
_FIRST_PAUSE, _LATER_PAUSE = 5, 60  # seconds after a failure
_KEPT = 300  # seconds after the turn of a new secret in which refused ones leave that turn to it
_COUNTED = ("invalid role or secret id", "invalid secret id", "invalid username or password")  # in errors of Vault
_SECRET_OF = {"approle": "secret_id", "userpass": "password"}  # the auth methods whose users Vault locks


@dataclass(frozen=True, slots=True)
class Attempt:
    """One login."""

    method: str
    user: Secret
    secret: Secret
    has_worked: bool  # the latest login of its session has succeeded


@dataclass(slots=True)
class _User:
    """The failures of one user since its latest successful login. Times are monotonic."""

    working: Secret | None = None  # the secret of that login, until a session that had worked is refused
    refused: set[Secret] = field(default_factory=set)
    failures: int = 0
    forgotten_at: float = -inf  # when Vault no longer counts them
    new_from: float = -inf  # a repeated secret never moves it
    refused_from: float = -inf
    epoch: float = 0.0  # the time of day at monotonic 0; it is stored, so that a message stays the same

    def is_in_use(self, attempt: Attempt) -> bool:
        return attempt.secret not in self.refused and (attempt.has_worked or attempt.secret == self.working)

    def turn(self, attempt: Attempt) -> float:
        """Return the earliest time for a login. The secret in use comes first, then new ones, then refused ones.

        Each kind leaves one failure to those before it.
        """
        for_new = _ALLOWED - (self.working is not None)
        if self.is_in_use(attempt):
            allowed, earliest = _ALLOWED, -inf
        elif attempt.secret in self.refused:
            allowed, earliest = for_new - 1, self.refused_from
        else:
            allowed, earliest = for_new, self.new_from
        return earliest if self.failures < allowed else max(earliest, self.forgotten_at)

    def fail(self, attempt: Attempt, now: float) -> None:
        self.failures = self.failures + 1 if now < self.forgotten_at else 1
        self.forgotten_at = now + _WINDOW
        pause_ends = now + (_FIRST_PAUSE if self.failures == 1 else _LATER_PAUSE)
        if self.is_in_use(attempt):
            self.working = None
        elif attempt.secret not in self.refused:
            self.new_from = self.refused_from = pause_ends
        self.refused_from = max(self.refused_from, pause_ends)
        self.refused.add(attempt.secret)


class Lockout:
    """Counts the failures of each user at one address, also when their sessions are gone."""

    def __init__(self, clock: Clock) -> None:
        self.lock = asyncio.Lock()  # held during a login, so that the next one sees its failure
        self._clock = clock
        self._users: dict[Secret, _User] = {}

    def wait_for(self, attempt: Attempt) -> tuple[float, Remedy] | None:
        """Return the monotonic time until which a login must wait, and what to tell; None if it is its turn.

        The turn of a new secret is kept for it.
        """
        user = self._users.get(attempt.user)
        if user is None or (turn := user.turn(attempt)) <= self._clock.monotonic():
            return None
        name, at = _SECRET_OF[attempt.method], format_time(ceil(user.epoch + turn))
        why = "so that Vault does not lock the user"
        if attempt.secret in user.refused:
            return turn, outside(f"{_remedy(name)}. The refused one is not sent again before {at}, {why}")
        user.refused_from = max(user.refused_from, turn + _KEPT)
        return turn, outside(f"this {name} was not tried yet: try again at {at}. It waits after wrong ones, {why}")

    def note(self, attempt: Attempt, answer: Answer) -> Remedy:
        """Count the answer to a login as Vault does, and return the remedy in case it is a refusal."""
        name = _SECRET_OF.get(attempt.method)
        if name and answer.ok:
            self._users[attempt.user] = _User(working=attempt.secret)
        elif name and any(map(answer.says, _COUNTED)):
            user, now = self._users.setdefault(attempt.user, _User()), self._clock.monotonic()
            user.fail(attempt, now)
            user.epoch = self._clock.now().timestamp() - now
            return outside(_remedy(name))
        elif name and answer.denied:  # the answer to a locked user, which does not prolong the lock
            return outside(
                "check MountPath, and whether failed logins have locked the user: `vault read sys/locked-users` shows "
                "locks, `vault write -f sys/locked-users/MOUNT_ACCESSOR/unlock/ALIAS` lifts one"
            )
        return outside("check AuthMethod, and its role in Vault")


def login_risk(login: Login | None) -> str:
    """Return why a trial must not use a login; empty if it may.

    A login does not show how many uses a secret ID has left, and Vault adds up the failures of all servers.
    """
    if login is None or _SECRET_OF.get(login.type) not in {key for key, _ in (*login.params, *login.files)}:
        return ""
    if login.type == "approle":
        return "a login may use up the secret_id"
    return "failed logins of several servers would lock the user"


def _remedy(name: str) -> str:
    return f"set a valid {name} in AuthMethod.Params, or in its file"
