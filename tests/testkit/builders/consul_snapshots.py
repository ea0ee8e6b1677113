"""A snapshot of Consul 1.8.7 with changed records, and the state that a takeover makes of it."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import tarfile

import msgpack

from caserver.server.imports.consul.records import Records
from caserver.server.imports.consul.takeover import Takeover
from caserver.server.keys.bundles import TakeoverKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.node import archive
from caserver.server.providers.registry import config_formats
from tests.testkit.processes.cluster import ROOT

REAL = ROOT / "tests/contract/data/consul-snapshot.tgz"
META, STATE = archive.unpack(io.BytesIO(REAL.read_bytes()))
KEYRING = Keyring([bytes(32)])
NODE, KV, CA_ROOT, KEY, CONFIG, TOKEN, POLICY, ROLE = 0, 2, 13, 14, 15, 17, 19, 23
SECRET, HOUR = "7b3f0c1e-secret", 3600


def real_records():
    unpacker = msgpack.Unpacker(io.BytesIO(STATE), unicode_errors="surrogateescape")
    unpacker.skip()
    return [(kind[0], unpacker.unpack()) for kind in iter(lambda: unpacker.read_bytes(1), b"")]


def state_bin(*added, **changed):
    """Return the real state with records before it. ``CONFIG={...}`` changes members of that type; None removes it."""
    changes = {globals()[name]: members for name, members in changed.items()}
    kept = [
        (kind, value | changes.get(kind, {})) for kind, value in real_records() if changes.get(kind, {}) is not None
    ]
    values = (bytes([kind]) + msgpack.packb(value, unicode_errors="surrogateescape") for kind, value in (*added, *kept))
    return msgpack.packb({"LastIndex": 31}) + b"".join(values)


def snapshot(state):
    with tarfile.open(REAL) as tar:
        meta = json.load(tar.extractfile("meta.json")) | {"Size": len(state)}
    files = {"meta.json": json.dumps(meta).encode(), "state.bin": state}
    files["SHA256SUMS"] = "".join(
        f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in files.items()
    ).encode()
    packed = b"".join(archive._tar_file(name, data, 0) for name, data in files.items()) + bytes(1024)
    return gzip.compress(packed, compresslevel=1)


def taken_from(file):
    records = Records()
    meta, _ = archive.unpack(io.BytesIO(file), records.load)
    return Takeover(meta, records, config_formats({}, None))


def taken(*added, **changed):
    return taken_from(snapshot(state_bin(*added, **changed)))


def first_state(takeover, keyring=KEYRING, **file):
    return takeover.state(takeover.configuration(**file), TakeoverKeys(keyring))


def token(**members):
    return TOKEN, {"AccessorID": "added", "SecretID": SECRET, **members}
