"""Refused logins. Vault locks a user after five of them, and then refuses valid credentials, too."""

from __future__ import annotations

from caserver.environment import Clock
from caserver.errors import ProviderRefused
from caserver.fields import Secret
from caserver.providers.vault.answers import Answer

_MINUTES = 16  # Vault counts failures until 15 minutes have passed without one
_SECRET_OF = {"approle": "secret_id", "userpass": "password"}  # the auth methods whose users Vault locks


class RefusedLogins:
    """Remembers refused credentials, also when their session is gone."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._errors: dict[Secret, str] = {}
        self._until = 0.0

    def require_untried(self, attempt: Secret) -> None:
        """Repeat the error if Vault has refused this attempt recently."""
        if self._clock.monotonic() >= self._until:
            self._errors.clear()  # all at once: retries at different times would keep Vault counting
        if attempt in self._errors:
            raise ProviderRefused(self._errors[attempt])

    def explain(self, attempt: Secret, method: str, answer: Answer, problem: str) -> str:
        """Return ``problem`` with its remedy, and remember the attempt if Vault counts it."""
        if method not in _SECRET_OF:
            return f"{problem}; check AuthMethod, and its role in Vault"
        if answer.denied:  # the answer to a locked user, which does not prolong the lock
            return (
                f"{problem}; check MountPath, and whether failed logins have locked the user: `vault read "
                "sys/locked-users` shows locks, `vault write -f sys/locked-users/MOUNT_ACCESSOR/unlock/ALIAS` lifts one"
            )
        self._until = self._clock.monotonic() + _MINUTES * 60
        self._errors[attempt] = (
            f"{problem}; set a valid {_SECRET_OF[method]} in AuthMethod.Params, or in its file. "
            f"The refused one is tried again after {_MINUTES} minutes, so that Vault does not lock the user"
        )
        return self._errors[attempt]
