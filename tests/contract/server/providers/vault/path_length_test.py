"""The way off a root in Vault that allows one CA below it, verified by Go."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest

from caserver.errors import InvalidConfig
from tests.testkit.programs import openssl
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import VaultLab
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.programs.verifiers import Question, go_errors
from tests.testkit.rigs.nodes import TRUST_DOMAIN, split_chain
from tests.testkit.rigs.vault_leader import leading

pytestmark = pytest.mark.slow


@pytest.mark.skipif(shutil.which("go") is None, reason="go is not installed")
@pytest.mark.parametrize("successor", ["generated", "of openssl"])
@both_programs
async def test_only_a_built_in_root_fits_below_it(vault: VaultLab, successor: str, tmp_path: Path) -> None:
    server, path = vault.server, unique("limited")
    server.mount(path)
    server.ask(
        "POST", f"{path}/root/generate/internal", {"common_name": "Limited", "ttl": "8760h", "max_path_length": 1}
    )
    config = {"Address": server.address, "Token": server.token, "IntermediatePKIPath": unique("inter")}
    built_in = {} if successor == "generated" else openssl.make_root(tmp_path, TRUST_DOMAIN).configuration()["Config"]
    async with leading(vault) as leader:
        adopted = await leader.put({**config, "RootPKIPath": path})
        limited = leader.active
        with pytest.raises(InvalidConfig, match="provider consul first"):
            await leader.put({**config, "RootPKIPath": unique("root")})
        await leader.put(built_in)
        chain = [*split_chain((await leader.sign()).chain_pem)]
        questions = [Question(chain, [root.pem]) for root in (limited, leader.active)]

    assert any("limits the path length to 1" in each for each in adopted.warnings)
    assert go_errors(questions, at=int(time.time())) == ["", ""]
