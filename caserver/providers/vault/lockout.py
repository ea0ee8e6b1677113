"""Refused secrets. Vault locks a user after five of them, and then refuses valid ones, too."""

from __future__ import annotations

import asyncio

from caserver.environment import Clock
from caserver.errors import ProviderRefused
from caserver.providers.vault.answers import Answer
from caserver.text.fields import Secret

_WINDOW = 960  # seconds; Vault counts failures until 15 minutes have passed without one
# Seconds to wait, by the number of failures. The fourth attempt is kept for a new secret.
_PAUSES_OF_REFUSED = {1: 5, 2: 60}
_PAUSES_OF_NEW = {1: 5, 2: 60, 3: 60}
_COUNTED = ("invalid role or secret id", "invalid secret id", "invalid username or password")  # in errors of Vault
_SECRET_OF = {"approle": "secret_id", "userpass": "password"}  # the auth methods whose users Vault locks


class Lockout:
    """Counts the failures of each user at one address, also when their sessions are gone."""

    def __init__(self, clock: Clock) -> None:
        self.lock = asyncio.Lock()  # held during a login, so that the next one sees its failure
        self._clock = clock
        self._failures: dict[Secret, list[tuple[float, Secret]]] = {}  # by user: monotonic time, and secret

    def require_turn(self, user: Secret, secret: Secret, method: str, refused: str) -> None:
        """Raise ProviderRefused during the pause after a failure; its text begins with ``refused``."""
        failures = self._recent(user)
        is_new = all(each != secret for _, each in failures)
        pause = (_PAUSES_OF_NEW if is_new else _PAUSES_OF_REFUSED).get(len(failures), _WINDOW)
        if failures and self._clock.monotonic() - failures[-1][0] < pause:
            name = _SECRET_OF[method]
            raise ProviderRefused(
                f"{refused}; {f'this {name} was not tried yet: try again' if is_new else _remedy(name)}. "
                f"The next login waits for {pause} s after the latest failure, so that Vault does not lock the user"
            )

    def note(self, user: Secret, secret: Secret, method: str, answer: Answer) -> str:
        """Count the answer to a login as Vault does, and return the remedy in case it is a refusal."""
        if answer.ok:
            self._failures.pop(user, None)
        elif method in _SECRET_OF and any(map(answer.says, _COUNTED)):
            self._failures[user] = [*self._recent(user), (self._clock.monotonic(), secret)]
            return _remedy(_SECRET_OF[method])
        elif method in _SECRET_OF and answer.denied:  # the answer to a locked user, which does not prolong the lock
            return (
                "check MountPath, and whether failed logins have locked the user: `vault read sys/locked-users` shows "
                "locks, `vault write -f sys/locked-users/MOUNT_ACCESSOR/unlock/ALIAS` lifts one"
            )
        return "check AuthMethod, and its role in Vault"

    def _recent(self, user: Secret) -> list[tuple[float, Secret]]:
        failures = self._failures.get(user, [])
        return failures if failures and self._clock.monotonic() - failures[-1][0] < _WINDOW else []


def _remedy(name: str) -> str:
    return f"set a valid {name} in AuthMethod.Params, or in its file"
