"""Access to the stored samples. Tests work on copies, and at the time at which a sample was made."""

import json
import shutil
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from caserver.server.keys.keyring import Keyring, decode_secret
from tests.testkit.doubles.key_service import KeyService
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.trials.fortnight.moved_clock import MovedClock

FOLDER = Path(__file__).parent
START, DAYS = datetime(2020, 1, 1, tzinfo=UTC), 36500  # of the certificates that must be valid at any date
PARTNER, PARTNER_PORT = "n77", 14501  # the server of the partner in a sample


def address_of(name: str) -> str:
    """Return the address of a server in a sample with HTTPS, where all servers have the same port."""
    return f"127.0.0.{name.removeprefix('n')}"


def has_all(found: Any, wanted: Any) -> bool:
    """Return whether a document equals another one, except for further members."""
    if isinstance(wanted, dict):
        return all(key in found and has_all(found[key], value) for key, value in wanted.items())
    if isinstance(wanted, list):
        return len(found) == len(wanted) and all(map(has_all, found, wanted, strict=True))
    return found == wanted


class Sample:
    """The files of one cluster, and the answers that its release gave."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.facts = json.loads((path / "facts.json").read_text())
        self.secret = self.facts["secret"] or (path / "n1" / "cluster_secret").read_text().strip()
        self.keyring = Keyring([decode_secret(self.secret)])
        self.names = sorted(file.stem for file in path.glob("*.export"))

    def __str__(self) -> str:
        return str(self.path.relative_to(FOLDER))

    def copy_data(self, name: str, data_dir: Path) -> None:
        """Give a server the stored data directory of that name."""
        shutil.copytree(self.path / name, data_dir).chmod(0o700)

    def files(self, node: str) -> dict[str, bytes]:
        return {file.name: file.read_bytes() for file in (self.path / node).iterdir()}

    def disk(self, node: str, disk: MemoryDisk | None = None) -> MemoryDisk:
        disk = disk or MemoryDisk()
        for name, content in self.files(node).items():
            disk.replace(name, content)
        return disk

    def key_service(self, directory: Path) -> KeyService:
        """Return the key service that opens the sealed file ``cluster_secret``."""
        service = KeyService(directory)
        (directory / "key").write_bytes((self.path / "service.key").read_bytes())
        return service

    def json(self, name: str) -> Any:
        return json.loads((self.path / name).read_text())

    def clock(self, directory: Path) -> dict[str, str]:
        """Return the variables that set the clock of a program to a minute after this sample, when its leaves are valid."""
        if not shutil.which("cc"):
            pytest.skip("needs cc")
        clock = MovedClock(directory)
        clock.advance(self.facts["at"] + 60 - int(clock.now()))
        return clock.wall

    def export(self, node: str) -> bytes:
        return (self.path / f"{node}.export").read_bytes()


SAMPLES = [Sample(file.parent) for file in sorted(FOLDER.glob("*/*/facts.json"))]
BUILTIN, VAULT, REMOVALS, FEDERATED, DEVICE = (
    [each for each in SAMPLES if each.path.name == story]
    for story in ("builtin", "vault", "removals", "federated", "device")
)
MACHINES = [sample for sample in SAMPLES if sample.path.name == "machines"]
WITHDRAWN = [sample for sample in SAMPLES if sample.path.name == "withdrawn"]
POST_QUANTUM = [sample for sample in SAMPLES if sample.path.name == "post_quantum"]
HOLDERS = [sample for sample in SAMPLES if sample.path.name == "holders"]
MESH = [sample for sample in SAMPLES if sample.path.name == "mesh"]
SIGNER = [sample for sample in SAMPLES if sample.path.name == "signer"]
FIRST_CLUSTER, FIRST_SINGLE = Sample(FOLDER / "8dec811/builtin"), Sample(FOLDER / "8dec811/vault")
