"""Fuzz the takeover from a snapshot of Consul. An input is its ``state.bin``.

It may raise only InvalidArchive. An accepted input gives a state that servers can read, with no private key in it.
"""

from __future__ import annotations

import io

from msgspec.structs import replace

from caserver.errors import InvalidArchive
from caserver.server.imports.consul.records import Records
from caserver.server.imports.consul.takeover import Takeover
from caserver.server.keys.bundles import TakeoverKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.node import archive
from caserver.server.providers.registry import config_formats
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from scripts.trials.parsers.checks import ROOT, require, require_equal, require_message
from tests.testkit.judges.leaks import ANY_KEY, leaks

WORDS = (b"\xa5vault", b"\xaaPrivateKey", b"\xa8RootCert", b"\xb1TemplatedPolicies", b"\xa5Roles", b"\xc0", b"\x91\x80")
_META, _WHOLE = archive.unpack(io.BytesIO((ROOT / "tests/contract/data/consul-snapshot.tgz").read_bytes()))
# An input has at most 8 KiB. So shorten the catalog, and leave out all records behind the CA configuration.
_TOKENS, _FEDERATION = _WHOLE.index(b"\x11\xde"), _WHOLE.index(b"\x1e\x84\xaaDatacenter")
_SERVER = b"\x80\0\x82\xaaDatacenter\xa3dc1\xa7Service\x81\xa2ID\xa6consul"
_STATE = _SERVER + _WHOLE[_TOKENS:_FEDERATION]
_KEYRING, _FORMATS = Keyring([bytes(32)]), config_formats({}, None)


def seeds() -> list[bytes]:
    """Return the state of a real Consul, also with a role, another provider, or a changed member, and half of it."""
    changes = ((b"\xa8Provider\xa6consul", b"\xa8Provider\xa5vault"), (b"Hash", b"Hush"), (b"operator", b"operatir"))
    role = b"\x17\x82\xa2ID\xa1r\xaeNodeIdentities\x91\x82\xa8NodeName\xa1n\xaaDatacenter\xa3dc1"
    with_role = _STATE.replace(b"\xa5Roles\xc0", b"\xa5Roles\x91\x81\xa2ID\xa1r") + role
    return [_STATE, with_role, *(_STATE.replace(*each) for each in changes), _STATE[: len(_STATE) // 2]]


def check(data: bytes) -> None:
    """Compute the first state of a cluster from ``data``."""
    records = Records()
    try:
        records.load(io.BytesIO(data).read)
        taken = Takeover(_META, records, _FORMATS)
        state = replace(taken.state(taken.configuration(), TakeoverKeys(_KEYRING)), raised_to=HIGHEST_LEVEL)
    except InvalidArchive as exc:
        require_message(exc.detail)
        return
    encoded = b"".join(encode_state(state))
    require_equal(decode_state(encoded), state, "the state changed when it was stored")
    # The fuzzer may copy the label of a key into a description. A real key is also found without its label.
    require(not leaks(encoded.replace(b"PRIVATE KEY", b""), ANY_KEY), "the state has a private key in plain text")
