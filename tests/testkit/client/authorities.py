"""CAs for HTTPS, and credentials that a client renews."""

from __future__ import annotations

from caserver.common.text.fields import Secret
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring

OLD, NEW, FOREIGN = (bytes([each]) * 32 for each in range(3))


def cas(*secrets):
    return HttpsCA(Keyring(secrets)).listed("").certificates


class Renewed:
    """Credentials that get another token when one is refused."""

    def __init__(self) -> None:
        self.number = 1

    def token(self) -> Secret | None:
        return Secret(f"token {self.number}")

    def refused(self, token: Secret | None) -> None:
        assert token == self.token()
        self.renew()

    def renew(self) -> None:
        self.number += 1
