"""The simulated place, with its CA in a real Vault behind a balancer. Each server has its own token file."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from caserver.common.environment import InlineWorkers, SystemEntropy
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal
from tests.testkit.api.world import PEERS
from tests.testkit.doubles.balancer import Balancer, balancer
from tests.testkit.operator.simulated import Simulated, recent_clock, simulated
from tests.testkit.processes.cluster import ROOT
from tests.testkit.programs.openbao import Server, unique

_POLICY = (ROOT / "deploy/vault/policy-managed.hcl").read_text()


@dataclass
class WithVault:
    server: Server
    balancer: Balancer
    directory: Path
    place: Simulated = field(init=False)
    name_file_for: Callable[[str], None] = field(init=False)  # as a restart of the servers with another Address
    root: str = field(default_factory=lambda: unique("root"))
    next_root: str = field(default_factory=lambda: unique("root"))  # the policy allows a rotation to it
    intermediate: str = field(default_factory=lambda: unique("intermediate"))

    @property
    def policy(self) -> str:
        return "".join(
            _POLICY.replace("INTER", self.intermediate).replace("ROOT", each) for each in (self.root, self.next_root)
        )

    def write_policy(self, policy: str) -> None:
        self.server.ask("PUT", f"sys/policies/acl/{self.root}", {"policy": policy})

    def token_file(self, server: str) -> Path:
        return self.directory / server / "token"

    def write_token(self, file: Path) -> None:
        token = unique("token")
        self.server.ask("POST", "auth/token/create-orphan", {"policies": [self.root], "period": "72h", "id": token})
        file.parent.mkdir(exist_ok=True, mode=0o700)
        file.touch(mode=0o600)
        file.write_text(token)

    def revoke_token(self, file: Path) -> None:
        self.server.ask("POST", "auth/token/revoke", {"token": file.read_text()})


@asynccontextmanager
async def with_vault(server: Server, directory: Path) -> AsyncIterator[WithVault]:
    clock, entropy, workers = recent_clock(), SystemEntropy(), InlineWorkers()  # so no time passes during a request

    providers = {name: {"consul": BuiltinFactory(clock, entropy, workers)} for name in PEERS}

    def name_file_for(address: str) -> None:
        own = VaultConfiguration(address=address, token_file="token", root_pki_path="", intermediate_pki_path="")
        for name in PEERS:
            local = VaultLocal(file_dir=directory / name, own_settings=own)
            providers[name]["vault"] = VaultFactory(local, clock=clock, entropy=entropy, workers=workers)

    def parts_of(name: str) -> dict[str, object]:
        return {"providers": providers[name]}

    with balancer(server.port) as entry:
        vault = WithVault(server, entry, directory)
        vault.name_file_for = name_file_for
        name_file_for(entry.address)
        vault.write_policy(vault.policy)
        for name in PEERS:
            vault.write_token(vault.token_file(name))
        config = {"Address": entry.address, "TokenFile": "token", "RootPKIPath": vault.root}
        config["IntermediatePKIPath"] = vault.intermediate
        async with simulated(directory, clock=clock, parts_of=parts_of) as vault.place:
            await vault.place.run("caserver config set Provider=vault " + " ".join(map("=".join, config.items())))
            await vault.place.wait(5)
            yield vault
