"""``scripts/devcluster hsm``: a cluster has its CA key in SoftHSM from the first start."""

from __future__ import annotations

import re
import subprocess
import sys

from tests.testkit.processes.cluster import ROOT
from tests.testkit.programs import softhsm


def test_the_development_cluster_makes_its_first_key_in_the_token() -> None:
    softhsm.require()
    command = [sys.executable, "-m", "scripts.dev.devcluster", "hsm", "--once"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
    for line in ("provider: pkcs11", "openssl verify: OK", "stopped all servers"):
        assert f"==> {line}" in done.stdout.splitlines()
    (protections,) = re.findall(r"lists the key caserver-\S+: (.*)", done.stdout)
    assert "never extractable" in protections
