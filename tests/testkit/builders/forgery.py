"""Leaves and JWT-SVIDs that are signed with the keys in a backup, as by somebody who also has the cluster secret."""

from __future__ import annotations

import ssl
import time
from dataclasses import dataclass
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID

from caserver.pki.certificates import LeafTemplate, leaf_builder, load_certificate
from caserver.pki.keys import load_private_key
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.node import archive
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.stored.jwt_issuer import key_purpose
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lineage import lineage
from tests.testkit.builders.opened_keys import open_root_key
from tests.testkit.builders.web_certs import Pair, client_context
from tests.testkit.keys import key_pem, private_key
from tests.testkit.traffic.callers import converse

KEY = "ec-256"  # of forged leaves


@dataclass(frozen=True, slots=True)
class Forgery:
    """A client with a forged leaf. It accepts every server, so only the server can refuse."""

    root_id: str
    root_pem: str
    tls: ssl.SSLContext

    @property
    def issuer(self) -> str:
        """The common name of the root."""
        return load_certificate(self.root_pem).subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value

    def is_accepted(self, port: int) -> bool:
        """OSError if the server is down or silent: that is no refusal."""
        try:
            converse(port, tls=self.tls)
        except ConnectionRefusedError, TimeoutError:
            raise
        except OSError:
            return False
        return True


def forge(service: str, backup: Path, cluster_secret: str) -> Forgery:
    """Sign a leaf with the active root of a backup. Its chain also leads to the older roots."""
    state = _state_of(backup)
    chain = forged_chain(f"spiffe://{state.trust_domain}/ns/default/dc/dc1/svc/{service}", backup, cluster_secret)
    file = backup.with_name("forged.pem")
    file.write_text(key_pem(KEY) + chain)
    return Forgery(state.active_root.id, state.active_root.pem, client_context(None, Pair(file, file)))


def forged_chain(spiffe_id: str, backup: Path, cluster_secret: str) -> str:
    """Return the chain of such a leaf for ``KEY``, with a SPIFFE ID of any trust domain."""
    root, now = _state_of(backup).active_root, int(time.time())
    key = load_private_key(open_root_key(root, Keyring([decode_secret(cluster_secret)])), trusted=True)
    template = LeafTemplate(
        spiffe_uri=spiffe_id,
        public_key=private_key(KEY).public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        serial=4711,
        not_before=now - 60,
        not_after=now + 86400,
    )
    leaf = leaf_builder(template, load_certificate(root.pem)).sign(key, SHA256()).public_bytes(Encoding.PEM).decode()
    return "".join([leaf, *lineage(root).links])


def forged_jwt(spiffe_id: str, audience: str, backup: Path, cluster_secret: str) -> str:
    """Sign a JWT-SVID for an hour with the key in a backup."""
    key = _state_of(backup).jwt.keys[0]
    pem = Keyring([decode_secret(cluster_secret)]).open(key.sealed, purpose=key_purpose(key.public.id))
    claims = {"sub": spiffe_id, "aud": [audience], "exp": int(time.time()) + 3600}
    return jwt.encode(claims, jwt.Key.load(pem, key.algorithm), headers={"kid": key.public.id})


def _state_of(backup: Path) -> CAState:
    with backup.open("rb") as source:
        return decode_state(archive.read(source)[1])
