"""A key in the transit engine of a real OpenBao, and the commands of guides/sealed-secret.md that use it."""

from __future__ import annotations

import re
import shlex
from base64 import b64decode
from dataclasses import dataclass
from pathlib import Path

from tests.testkit.manual import section
from tests.testkit.programs.openbao import Server, binary, unique

GUIDE = "guides/sealed-secret.md"
_POLICY = 'path "transit/+/{key}" {{ capabilities = ["update"] }}'


def script(address: str, *, program: str = "bao", key: str = "caserver") -> str:
    """Return the script of the guide for another server."""
    (text,) = re.findall(r"(?s)```sh\n(.+?)```", section(f"{GUIDE}#what-you-need"))
    changes = {
        "https://bao.example.com:8200": address,
        "bao write ": f"{program} write ",
        "crypt/caserver ": f"crypt/{key} ",
    }
    for old, new in changes.items():
        assert old in text, f"the script of {GUIDE} lacks {old}"
        text = text.replace(old, new)
    return text


@dataclass(frozen=True, slots=True)
class Transit:
    """One key with its script. ``directory`` stands for what is not on the disk of a server."""

    server: Server
    directory: Path
    key: str

    @classmethod
    def on(cls, server: Server, directory: Path) -> Transit:
        """Create a key, and a token that may only use it."""
        if "transit" not in server.mounts():
            server.mount("transit", "transit")
        made = cls(server, directory, unique("caserver"))
        server.ask("POST", f"transit/keys/{made.key}")
        directory.mkdir(parents=True, exist_ok=True)
        text = script(server.address, program=binary(), key=made.key)
        # The login would start the slow program twice for each call. tests/e2e/sealed_unit_test.py runs the whole script.
        made.program.write_text(re.sub(r"(?m)^BAO_TOKEN=.*", f"BAO_TOKEN=$(cat {made.token_file})", text))
        made.program.chmod(0o755)
        made.admit()
        return made

    @property
    def program(self) -> Path:
        return self.directory / "transit"

    @property
    def token_file(self) -> Path:
        return self.directory / "token"

    @property
    def commands(self) -> dict[str, str]:
        """The setting ``cluster_secret_seal``."""
        return {f"{verb}_with": shlex.join([str(self.program), verb]) for verb in ("seal", "open")}

    @property
    def flags(self) -> list[str]:
        """For ``caserver init``."""
        return [f"-{name.replace('_', '-')}={each}" for name, each in self.commands.items()]

    def admit(self) -> None:
        """Give the script a new token."""
        self.token_file.write_text(self.server.restricted_token(_POLICY.format(key=self.key)))

    def shut_out(self) -> None:
        """Revoke the token of the script."""
        self.server.ask("POST", "auth/token/revoke", {"token": self.token_file.read_text()})

    def delete_key(self) -> None:
        """Delete all versions of the key."""
        self.server.ask("POST", f"transit/keys/{self.key}/config", {"deletion_allowed": True})
        self.server.ask("DELETE", f"transit/keys/{self.key}")

    def opened(self, file: Path) -> list[str]:
        """Return the secrets in a sealed file, without any code of caserver."""
        sealed = [b64decode(each.split(":")[2]).decode().strip() for each in file.read_text().split()]
        return [
            self.server.ask("POST", f"transit/decrypt/{self.key}", {"ciphertext": each})["plaintext"] for each in sealed
        ]
