"""A leaf that is signed with the key of a root from a backup, as by somebody who also has the cluster secret."""

from __future__ import annotations

import ssl
import time
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID

from caserver.authority.ca_keys import open_root_key
from caserver.internode.keyring import Keyring, decode_secret
from caserver.node import archive
from caserver.pki.certificates import LeafTemplate, leaf_builder, load_certificate
from caserver.pki.keys import load_private_key
from caserver.state.codec import decode_state
from caserver.state.lineage import lineage
from tests.testkit.builders.web_certs import Pair, client_context
from tests.testkit.keys import key_pem, private_key
from tests.testkit.traffic.callers import converse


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
        except (ConnectionRefusedError, TimeoutError):
            raise
        except OSError:
            return False
        return True


def forge(service: str, backup: Path, cluster_secret: str) -> Forgery:
    """Sign a leaf with the active root of a backup. Its chain also leads to the older roots."""
    with backup.open("rb") as source:
        state = decode_state(archive.read(source)[1])
    root, now = state.active_root, int(time.time())
    key = load_private_key(open_root_key(root, Keyring([decode_secret(cluster_secret)])), trusted=True)
    template = LeafTemplate(
        spiffe_uri=f"spiffe://{state.trust_domain}/ns/default/dc/dc1/svc/{service}",
        public_key=private_key("ec-256").public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        serial=4711,
        not_before=now - 60,
        not_after=now + 86400,
    )
    leaf = leaf_builder(template, load_certificate(root.pem)).sign(key, SHA256()).public_bytes(Encoding.PEM).decode()
    file = backup.with_name("forged.pem")
    file.write_text("".join([key_pem("ec-256"), leaf, *lineage(root).links]))
    return Forgery(root.id, root.pem, client_context(None, Pair(file, file)))
