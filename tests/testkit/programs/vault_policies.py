"""The Vault policies of the manual, on a real server."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from caserver.common.text.fields import Secret
from caserver.server.ca_settings.configuration import CAConfiguration
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import VaultLab

DIRECTORY = Path(__file__).resolve().parents[3] / "deploy" / "vault"
POLICIES: Mapping[str, tuple[str, ...]] = {
    mode: tuple(
        line for line in (DIRECTORY / f"policy-{mode}.hcl").read_text().splitlines() if line.startswith("path ")
    )
    for mode in ("managed", "operator")
}


def path_in(line: str) -> str:
    found = re.match(r'path "([^"]+)"', line)
    assert found is not None
    return found[1]


@dataclass(frozen=True)
class PolicyCase:
    """Two roots and an intermediate path for one policy."""

    mode: str
    server: Server
    roots: tuple[str, str]
    intermediate: str

    @classmethod
    def of(cls, mode: str, server: Server) -> PolicyCase:
        case = cls(mode, server, (unique("root"), unique("root")), unique("inter"))
        if mode == "operator":
            for path in (*case.roots, case.intermediate):
                server.mount(path)
            for path in case.roots:
                server.ask("POST", f"{path}/root/generate/internal", {"common_name": f"Root {path}", "ttl": "8760h"})
        return case

    def token(self, without: str | None = None) -> str:
        """Create a token with the policy for both roots, without one line."""
        lines = [line for line in POLICIES[self.mode] if line != without]
        texts = ["\n".join(lines).replace("ROOT", root).replace("INTER", self.intermediate) for root in self.roots]
        return self.server.restricted_token("\n".join(dict.fromkeys("\n".join(texts).splitlines())))

    def configuration(self, vault: VaultLab, token: str, number: int = 0) -> CAConfiguration:
        return vault.configuration(root=self.roots[number], intermediate=self.intermediate, token=Secret(token))

    def missing(self, line: str) -> tuple[str, ...]:
        """Return the path of a line as errors show it, for both roots."""
        return tuple(
            f'path "{path_in(line).replace("ROOT", root).replace("INTER", self.intermediate)}"' for root in self.roots
        )
