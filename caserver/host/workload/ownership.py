"""Tells the agent's own files in the directory of a service from those that it must set aside.

A name proves nothing: ``cp own.key DIR/key.pem`` writes through the link into the directory of a version.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path

from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, pkcs12

from caserver.client.foreign_files import FEDERATED, NO_ROOT
from caserver.client.leaf import Leaf, TrustBundle, read_leaf
from caserver.client.leaf_files import chain_in, has_only_roots, is_copy, is_for_csr, is_leaf_file, may_be_sent_key
from caserver.common.file_types import is_dir
from caserver.common.files import read_regular
from caserver.common.key_types import MLDSAPrivateKey
from caserver.common.text.fields import Secret
from caserver.pki.certificates import all_to_pem, read_all
from caserver.pki.keys import load_private_key

CERT, KEY, ROOTS, COMBINED = "cert.pem", "key.pem", "roots.pem", "combined.pem"
KEYSTORE, TRUSTSTORE = "keystore.p12", "truststore.p12"
PREFIX = ".caserver-"  # of the names of versions
VERSION = re.compile(rf"{re.escape(PREFIX)}[0-9a-f]{{16}}")
_AWAITS_KEY = "a keystore cannot hold the ML-DSA key of this leaf; the agent orders a leaf with a P-256 key"
_TEXTS = (CERT, KEY, ROOTS, COMBINED)

Access = tuple[int | None, int | None, int]  # user, group and mode of the key


def version_name(access: Access, password: bytes | None, texts: Mapping[str, bytes]) -> str:
    """Return the name of the version with this content, owner and mode. It hides the password, because it depends on the key.

    All releases compute the same name, so it proves that the files of a version are unchanged.
    """
    content = repr((*access, password, *texts.values(), *foreign_names(texts)))
    return PREFIX + hashlib.sha256(content.encode()).hexdigest()[:16]


def foreign_names(texts: Mapping[str, bytes]) -> list[str]:
    """Return the names of the files of partners."""
    return [name for name in texts if name.startswith(f"{FEDERATED}/")]


def keystores(leaf: Leaf, bundle: TrustBundle, password: bytes) -> dict[str, bytes]:
    """Return key and certificates, and the roots, as Java reads them."""
    protection = BestAvailableEncryption(password)
    name, key = leaf.service.encode(), load_private_key(leaf.key, trusted=True)
    if isinstance(key, MLDSAPrivateKey):
        raise ValueError(_AWAITS_KEY)  # noqa: TRY004 - the value of the leaf is wrong
    first, *rest = read_all(leaf.chain_pem)
    roots = [
        pkcs12.PKCS12Certificate(each, f"root {number}".encode()) for number, each in enumerate(read_all(bundle.pem), 1)
    ]
    return {
        KEYSTORE: pkcs12.serialize_key_and_certificates(name, key, first, rest, protection),
        TRUSTSTORE: pkcs12.serialize_java_truststore(roots, protection),
    }


def issued_files(directory: Path, bundle: TrustBundle, former: str) -> set[str]:
    """Return the regular files that hold only a leaf of this CA, its key or its roots.

    `caserver cert` writes such files, and so does a command that puts a copy in place of a link to the ``former`` version.
    """
    texts = _read(directory, _TEXTS)
    combined = _read(directory / former, [COMBINED]).get(COMBINED, b"") if VERSION.fullmatch(former) else b""
    proven = _proven(texts, [bundle])
    if any(is_for_csr(directory / name, data) for name, data in texts.items()):
        proven -= {name for name, data in texts.items() if b"PRIVATE KEY" in data}
    elif KEY in texts and texts[KEY] + texts.get(CERT, b"") != texts.get(COMBINED):  # no copy of the agent's own files
        proven -= set() if may_be_sent_key(texts[KEY], directory / CERT) else {KEY}
    return proven | {name for name, data in texts.items() if is_copy(data, combined)}


def _proven(texts: Mapping[str, bytes], bundles: Sequence[TrustBundle]) -> set[str]:
    """Return the texts whose leaf, key or roots belong to these bundles."""
    roots = {root for each in bundles for root in each.roots}
    leaves = [data for data in texts.values() if _is_issued(data, texts, bundles)]
    return {
        name
        for name, data in texts.items()
        if has_only_roots(data, roots)
        or data == NO_ROOT.encode()
        or ((data in leaves or not chain_in(data)) and is_leaf_file(data, leaves))
    }


def _is_issued(data: bytes, texts: Mapping[str, bytes], bundles: Sequence[TrustBundle]) -> bool:
    chain = all_to_pem(chain_in(data))
    for key in (texts.get(KEY, b""), texts.get(COMBINED, b""), data) if chain else ():
        with suppress(ValueError):
            leaf = read_leaf(chain, Secret(key.decode("ascii")))
            return any(each.accepts(leaf) for each in bundles)
    return False


def written_files(
    version: Path, name: str, password: bytes | None, bundles: Sequence[TrustBundle]
) -> tuple[set[str], set[str]]:
    """Return the files in the directory of a version that the agent wrote, and all others.

    ``bundles`` are in the newest version, so a copy of their roots is no loss.
    """
    entries = {each.name for each in version.iterdir()}
    if FEDERATED in entries and not (version / FEDERATED).is_symlink() and is_dir(version / FEDERATED):
        entries = (entries - {FEDERATED}) | {f"{FEDERATED}/{each.name}" for each in (version / FEDERATED).iterdir()}
    partners = sorted(
        (each for each in entries if re.fullmatch(rf"{FEDERATED}/.+\.pem", each)), key=lambda each: each[:-4]
    )
    texts, stores = _read(version, (*_TEXTS, *partners)), _read(version, (KEYSTORE, TRUSTSTORE))
    if KEY in texts and name in _possible_names(version, password, texts):
        own = {*texts}
    else:  # after a change of the password, or of a file
        own = _proven(texts, bundles)
        if chain_in(texts.get(CERT, b"")) and texts.get(COMBINED) == texts.get(KEY, b"") + texts[CERT]:
            own |= {CERT, KEY, COMBINED} & texts.keys()  # their root may be gone
    own |= {each for each, data in stores.items() if _is_own_keystore(each, data, texts, password)}
    if COMBINED in own:  # a command may convert the key after each renewal
        own |= {each for each in entries - own if is_copy(_read(version, [each]).get(each, b""), texts[COMBINED])}
    return own, entries - own


def _possible_names(version: Path, password: bytes | None, texts: Mapping[str, bytes]) -> set[str]:
    """The settings for user, group and mode may have changed since, but the key still shows them."""
    key = (version / KEY).lstat()
    choices = product((None, key.st_uid), (None, key.st_gid), (None, password))
    return {version_name((user, group, key.st_mode & 0o777), word, texts) for user, group, word in choices}


def _is_own_keystore(name: str, data: bytes, texts: Mapping[str, bytes], password: bytes | None) -> bool:
    """Whether a keystore holds what the PEM files beside it hold. ``keytool -importcert`` may have added to it."""
    try:
        combined = texts.get(COMBINED, b"").decode("ascii")
        leaf = read_leaf(combined, Secret(combined))
        roots = tuple(each.public_bytes(Encoding.DER) for each in read_all(texts.get(ROOTS, b"").decode("ascii")))
        expected = keystores(leaf, TrustBundle("", roots), password or b"unknown")[name]
    except ValueError:
        return not data
    try:
        found = pkcs12.load_pkcs12(data, password)
    except ValueError:  # a former password hides all but the length
        return len(data) in (0, len(expected))
    held = {each.certificate.public_bytes(Encoding.DER) for each in (found.cert, *found.additional_certs) if each}
    return len(data) <= len(expected) and held == set(leaf.chain if name == KEYSTORE else roots)


def _read(directory: Path, names: Collection[str]) -> dict[str, bytes]:
    """Return the content of the regular files among these."""
    found = {}
    for name in names:
        with suppress(OSError):
            found[name] = read_regular(directory / name)
    return found
