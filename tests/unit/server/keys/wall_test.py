"""The wall around ``server/keys/``: who may hold the keyring, read the cluster secret, or get a private key as text.

A new row needs a reason that an auditor accepts. A row that the code no longer needs fails, too. The rules read names in the
source, so they find mistakes, and not code that hides what it does.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache

import pytest

from caserver.server.keys.keyring import Keyring
from tests.testkit.judges.imports import PACKAGE, dotted, imports, within

KEYS = "server.keys"
# The answer of the API that has the same name, and its generated type. It holds only the IDs of keys.
KEYRING_DOCUMENTS = {"caserver.server.api.documents.servers.Keyring", "caserver.common.answers.servers.Keyring"}

# Modules outside keys/ that import the module ``keyring``, or a function that returns a ``Keyring``.
KEYRING_USERS = {
    "cli.programs.keygen": "prints a new secret",
    "cli.storage.audit": "verifies trails without a server",
    "cli.setup.init": "generates the secret of a new cluster, and derives its CA of HTTPS",
    "cli.setup.init_restore": "verifies a backup, and moves it from a former secret to the present one",
    "cli.setup.install": "checks whose data directory is on the machine",
    "cli.setup.install_wait": "derives the CA of HTTPS, to ask the new servers whether they are ready",
    "cli.storage.recover": "reads and writes the files of a stopped server",
    "cli.secret.secret_change": "generates a secret, and writes it into the files of the servers",
    "server.daemon.assembly": "hands out the narrow objects of the CA",
    "server.daemon.daemon": "hands out the narrow objects of log, links and audit trail",
    "server.daemon.from_snapshot": "hands out the narrow objects of `-restore`, before the server runs",
    "server.daemon.own_secret": "builds the keyring from the settings, or from the file of a single server",
    "server.daemon.reloading": "builds the keyring of changed settings",
    "server.daemon.secret_change": "puts that keyring into force",
}
# Modules that read the secret from the settings, or name a file that has it.
SECRET_READERS = {
    "cli.setup.init": "writes it into the folder of each server",
    "cli.setup.init_restore": "takes it from the folder of a lost server",
    "cli.setup.install": "copies it into /etc/caserver",
    "cli.setup.install_wait": "builds the keyring for that CA",
    "cli.secret.secret_change": "edits the file",
    "cli.files.secret_files": "names the file in a remedy",
    "cli.secret.secret_import": "names the file in a remedy",
    "cli.setup.commands": "names the file in its help",
    "cli.secret.commands": "names the file in its help",
    "cli.secret.secret_seal": "replaces the file by its sealed or plain form",
    "cli.setup.uninstall": "removes the file",
    "server.config.agent_config": "asks only whether it is set",
    "server.daemon.backup_guard": "asks only whether it is set",
    "server.daemon.from_snapshot": "names the file in an error",
    "server.daemon.own_secret": "builds the keyring",
    "server.daemon.sealed_secret": "has it opened, and compares it with the one in force",
    "server.daemon.process": "gives it to the filter that removes secrets from log lines",
}
# Functions that get the bytes or numbers of a private key, in all wings.
EXPORTERS = {
    "pki.keys:_is_sound": "checks the numbers of an RSA key, and returns only the verdict",
    "pki.keys:pkcs8_pem": "a helper, whose callers are listed here",
    "pki.keys:sec1_pem": "a helper, whose callers are listed here",
    "pki.keys:service_key": "a helper, whose callers are listed here",
    "server.keys.private_keys:SignOnlyKey.sealed": "seals a CA, CSR or JWT key",
    "server.keys.private_keys:SignOnlyKey.as_operator_key": "the text stays inside the OperatorKey",
    "server.keys.node_identity:NodeIdentity.__init__": "the module ssl loads keys only as PEM; the text stays inside",
    "server.keys.https_ca:HttpsCA.issue": "the key of one HTTPS certificate, for the module ssl",
    "server.node.leaf_requests:LeafRequests._new_keys": "the new key of a leaf, which the API gives to its service",
    "server.node.leaf_requests:LeafRequests._certify_by_csr": "the same, for a provider that signs only CSRs",
    "server.authority.rotation.chain_proof:ChainProof._probe": "a throw-away key of a leaf, for handshakes in memory",
    "server.authority.post_quantum.chains:TrialChains._below_active_root": "the key of an expired leaf, for a trial",
    "server.authority.post_quantum.chains:TrialChains._below_stand_in": "the same, but never the key of the stand-in",
    "pki.post_quantum.library:_identity": "a constant key, for a handshake in memory",
    "client.signed_leaves:SignResult.leaf": "the key of a leaf, which the service has made itself",
    "client.host_keys:new_key": "the key of a host, for its file",
    "client.host_keys:plain_key": "the key of a host, for its file",
    "client.host_keys:_is_host_key": "compares the key of a host with its file, and returns only the verdict",
    "host.workload.ownership:keystores": "the key of a leaf, for the PKCS#12 file of its service",
}
# Functions of the server outside keys/ that parse or generate a private key, and so could export it.
RAW_KEY_USERS = {
    "server.authority.rotation.chain_proof:ChainProof._probe": "a throw-away key of a leaf",
    "server.authority.post_quantum.chains:TrialChains._new_key": "throw-away keys of a trial",
    "server.config.listener_tls:_pair_faults": "the operator's key for HTTPS",
    "server.config.listener_tls:read_certificate": "the operator's key for HTTPS",
    "server.imports.consul.takeover:Takeover._take_key": "cuts Consul's PrivateKey out of its text, for the configuration",
    "server.node.leaf_requests:LeafRequests._new_keys": "the new key of a leaf",
    "server.node.leaf_requests:LeafRequests._certify_by_csr": "the new key of a leaf",
    "server.providers.vault.cross_signing:make_template": "a throw-away key for a certificate that Vault signs again",
    "server.providers.vault.tls_files:read_certificates": "the key with which this server logs in to Vault",
}
# Functions of keys/ that have the plaintext of a sealed value or of an operator's key, with what they return.
PLAINTEXT_USERS = {
    "server.keys.bootstrap_secret:BootstrapSecret.is_shown": "whether a caller's token is the bootstrap secret",
    "server.keys.bundles:TakeoverKeys.with_derived_nonces": "a state with sealed values",
    "server.keys.private_keys:KeySetting.__init__": "nothing",
    "server.keys.private_keys:KeySetting.has_certificate": "yes or no",
    "server.keys.private_keys:KeySetting.includes": "yes or no",
    "server.keys.private_keys:KeySetting.key": "an OperatorKey",
    "server.keys.private_keys:OperatorKey.__init__": "nothing",
    "server.keys.private_keys:OperatorKey.load": "a SignOnlyKey",
    "server.keys.private_keys:OperatorKey._meaning": "the text, only for the comparison of two keys",
    "server.keys.private_keys:OperatorKey.sealed": "a sealed value",
    "server.keys.private_keys:OperatorKey.unsealed": "an OperatorKey",
    "server.keys.private_keys:SignOnlyKey.unsealed": "a SignOnlyKey",
    "server.keys.sealed_secret.lines:_parts": "the parts of a sealed line",
    "server.keys.sealed_secret.lines:is_sealed": "yes or no",
    "server.keys.sealed_secret.lines:key_id": "the public ID of a cluster secret",
    "server.keys.sealed_secret.rescue:answer": "sealed lines",
    "server.keys.sealed_secret.sealing:_open": "the cluster secret, as a plain file would have it",
    "server.keys.sealed_secret.sealing:_seal": "a sealed line; the operator's command gets the cluster secret",
    "server.keys.sealed_secret.sealing:_shows": "yes or no",
    "server.keys.sealed_values:Resealer.reseal": "a sealed value",
    "server.keys.sealed_values:SecretComparer.is_same": "yes or no",
    "server.keys.sealed_values:SnapshotKeys.is_seal_of": "yes or no",
    "server.keys.sealed_values:SnapshotKeys.open_datacenter": "a name; its purpose opens no key",
    "server.keys.sealed_values:Verifier.verify": "nothing",
    "server.keys.seals:ConfigurationSeals.open_provider_secrets": "the tokens of a provider as text; its purpose opens no key",
    "server.keys.token_key:TokenKey.__init__": "nothing",
    "server.keys.token_key:TokenKey.mac": "a MAC",
}

EXPORTING = {"private_bytes", "private_bytes_raw", "private_numbers", "serialize_key_and_certificates"}
EXPORTING |= {place.partition(":")[2] for place, reason in EXPORTERS.items() if reason.startswith("a helper")}
PARSING = {"load_private_key", "load_pem_private_key", "load_der_private_key", "load_key_and_certificates", "read_key"}
PARSING |= {"generate_private_key", "derive_private_key"}
SECRET_NAMES = {"cluster_secrets", "SECRET_FILE", "places.SECRET", "own_secret"}
SECRET_NAMES |= {"'CASERVER_CLUSTER_SECRET'", "'CASERVER_CLUSTER_SECRET_FILE'"}
CIPHERS = ("cryptography.fernet", "cryptography.hazmat.primitives.ciphers", "cryptography.hazmat.primitives.kdf")
# A new member of ``Keyring`` is closed to the outside until it is named here.
CLOSED_MEMBERS = {name for name in vars(Keyring) if not name.startswith("_")} - {"adopt", "key_ids"}
ALSO_ORDINARY_WORDS = {"open", "seal", "sealed"}  # the methods of ``Keyring`` are known by their argument ``purpose``
HIDING_PLACES = {"_keyring", "_all", "_key", "_text", "_meaning", "_opened", "_key_pem", "__self__"}


class Source:
    """The names that one module uses."""

    def __init__(self, name: str, text: str) -> None:
        tree = ast.parse(text)
        nodes = tuple(ast.walk(tree))
        self.name = name
        self.imports = set(imports(nodes))
        renamed = {node.asname: node.name for node in nodes if isinstance(node, ast.alias) and node.asname}
        self.uses = {(place, renamed.get(used, used)) for place, used in _uses(tree, "")}
        self.openings = [fault for node in nodes if (fault := _opening(node))]
        self.keyring_makers = {
            f"caserver.{name}.{node.name}"
            for node in tree.body
            if isinstance(node, ast.FunctionDef)
            and node.returns
            and re.search(r"\bKeyring\b", ast.unparse(node.returns))
        }

    def places_that_use(self, names: set[str]) -> set[str]:
        return {f"{self.name}:{place}" for place, used in self.uses if used in names}


def _uses(node: ast.AST, place: str) -> Iterator[tuple[str, str]]:
    """Yield each name, attribute and quoted text with the function around it.

    An attribute also counts as ``owner.attribute``, a call as ``name()``, and a returned attribute as ``return name``.
    """
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        place = f"{place}.{node.name}".lstrip(".")
    elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
        yield place, node.id
    elif isinstance(node, ast.Attribute):
        yield place, node.attr
        yield place, ".".join(dotted(node).split(".")[-2:]).lstrip("_")
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield place, repr(node.value)
    elif isinstance(node, ast.Call):
        yield place, f"{getattr(node.func, 'attr', None) or getattr(node.func, 'id', '')}()"
    elif isinstance(node, ast.Return) and isinstance(node.value, ast.Attribute):
        yield place, f"return {node.value.attr}"
    for child in ast.iter_child_nodes(node):
        yield from _uses(child, place)


def _opening(node: ast.AST) -> str | None:
    """Return how a piece of code outside keys/ gets at a sealed or derived secret, or None."""
    if isinstance(node, ast.Call) and any(each.arg == "purpose" for each in node.keywords):
        if any(dotted(each).rpartition(".")[2] in ALSO_ORDINARY_WORDS for each in (node.func, *node.args)):
            return f"line {node.lineno} seals or opens a value"
    elif isinstance(node, ast.Attribute):
        owner = dotted(node.value)
        closed = CLOSED_MEMBERS if "keyring" in owner.lower() else CLOSED_MEMBERS - ALSO_ORDINARY_WORDS
        if node.attr in closed or node.attr in {"decrypt", "decryptor", "unsealed"}:
            return f"line {node.lineno} uses {node.attr}"
        if node.attr in HIDING_PLACES and owner != "self":
            return f"line {node.lineno} reaches into {node.attr}"
    elif any(within(name, module) for name in imports([node]) for module in CIPHERS):
        return f"line {node.lineno} imports a cipher"
    return None


Sources = Mapping[str, Source]


@cache
def package() -> Sources:
    names = {".".join(path.relative_to(PACKAGE).with_suffix("").parts): path for path in PACKAGE.rglob("*.py")}
    return {name: Source(name, path.read_text()) for name, path in names.items()}


def outside(sources: Sources) -> list[Source]:
    return [each for each in sources.values() if not within(each.name, KEYS)]


def keyring_users(sources: Sources) -> set[str]:
    makers = {name for each in sources.values() for name in each.keyring_makers}

    def gives_keyring(name: str) -> bool:
        is_reexported = name.endswith(".Keyring") and name not in KEYRING_DOCUMENTS
        gives_maker = any(within(maker, name) for maker in makers)  # the function, or its whole module
        return within(name, f"caserver.{KEYS}.keyring") or is_reexported or gives_maker

    return {
        each.name
        for each in outside(sources)
        if any(map(gives_keyring, each.imports)) or each.places_that_use({"self._keyring", "self.keyring"})
    }


def secret_readers(sources: Sources) -> set[str]:
    return {
        each.name
        for each in outside(sources)
        if each.places_that_use(SECRET_NAMES) or "caserver.cli.files.places.SECRET" in each.imports
    }


def exporters(sources: Sources) -> set[str]:
    return {place for each in sources.values() for place in each.places_that_use(EXPORTING)}


def raw_key_users(sources: Sources) -> set[str]:
    names, found = PARSING | {"entropy.private_key", "pem.private_key", "private_key()"}, set()
    for each in (each for each in outside(sources) if within(each.name, "server")):
        found |= each.places_that_use(names)
        found |= each.places_that_use({"'PrivateKey'"}) & each.places_that_use({"reveal"})
    return found


def plaintext_users(sources: Sources) -> set[str]:
    """A new method of a narrow object must not hand out what the wall protects."""
    names = {"keyring.open", "reveal", "self._text", "self._opened", *(f"return {each}" for each in HIDING_PLACES)}
    return {place for each in sources.values() if within(each.name, KEYS) for place in each.places_that_use(names)}


def openers(sources: Sources) -> set[str]:
    """The other wings cannot import the server, so they have no sealed value."""
    near = (each for each in outside(sources) if within(each.name, "server") or within(each.name, "cli"))
    return {f"{each.name}: {fault}" for each in near for fault in each.openings}


RULES: dict[Callable[[Sources], set[str]], Mapping[str, str]] = {
    keyring_users: KEYRING_USERS,
    secret_readers: SECRET_READERS,
    exporters: EXPORTERS,
    raw_key_users: RAW_KEY_USERS,
    plaintext_users: PLAINTEXT_USERS,
    openers: {},  # only keys/ opens a sealed value, without exception
}


def faults(rule: Callable[[Sources], set[str]], sources: Sources) -> list[str]:
    found, listed = rule(sources), set(RULES[rule])
    return [f"not allowed: {each}" for each in sorted(found - listed)] + [
        f"stale row: {each}" for each in sorted(listed - found)
    ]


@pytest.mark.parametrize("rule", RULES)
def test_the_wall_has_only_the_listed_openings(rule) -> None:
    assert faults(rule, package()) == []


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        (keyring_users, "from caserver.server.keys.keyring import Keyring"),
        (keyring_users, "from caserver.server.keys import keyring"),
        (keyring_users, "def late():\n    import caserver.server.keys.keyring"),
        (keyring_users, "from caserver.server.keys.seals import Keyring"),
        (keyring_users, "from caserver.server.daemon.own_secret import known_keyring"),
        (keyring_users, "from caserver.server.daemon import own_secret"),
        (keyring_users, "class Wider(KeyIDs):\n    def ring(self):\n        return self._keyring"),
        (secret_readers, "print(settings().cluster_secrets)"),
        (secret_readers, "(data_dir / SECRET_FILE).read_text()"),
        (openers, "ring.open(value, purpose='ca-csr-key')"),
        (openers, "workers.run(partial(ring.open, value, purpose=purpose))"),
        (openers, "opener = self._keyring.open"),
        (openers, "ring.ca_keys[0]"),
        (openers, "cipher.decrypt(nonce, value, None)"),
        (openers, "from cryptography.hazmat.primitives.ciphers.aead import AESGCM"),
        (openers, "configuration.private_key._text.reveal()"),
        (openers, "key.signer.sign.__self__"),
        (openers, "key.sealed(anything, purpose='x', nonce=nonce)"),
        (keyring_users, "class Room:\n    def ring(self):\n        return self.keyring"),
        (secret_readers, "environ['CASERVER_CLUSTER_SECRET_FILE']"),
        (raw_key_users, "reader.fields.secret('PrivateKey').reveal()"),
        (raw_key_users, "SystemEntropy().private_key('ec', 256)"),
        (exporters, "key.private_bytes(encoding, form, encryption)"),
        (exporters, "key.private_numbers().d"),
        (exporters, "keys.sec1_pem(key)"),
        (exporters, "from caserver.pki.keys import pkcs8_pem as text\nmap(text, keys)"),
        (raw_key_users, "load_private_key(fields.secret('PrivateKey'))"),
        (raw_key_users, "workers.run(self._entropy.private_key, 'ec', 256)"),
    ],
)
def test_a_planted_violation_is_found(rule, code: str) -> None:
    planted = Source("server.audit.planted", code)

    (fault,) = faults(rule, {**package(), planted.name: planted})

    assert fault.startswith("not allowed: server.audit.planted")


def test_a_holder_of_the_keyring_may_not_open_a_value() -> None:
    planted = Source("server.daemon.assembly", "keyring.open(value, purpose=purpose)")

    assert faults(openers, {**package(), planted.name: planted})


def test_a_further_export_within_keys_is_found() -> None:
    planted = Source(f"{KEYS}.planted", "def text(key):\n    return pkcs8_pem(key)")

    assert faults(exporters, {**package(), planted.name: planted}) == [f"not allowed: {KEYS}.planted:text"]


@pytest.mark.parametrize(
    "returned",
    ["self._text.reveal()", "self._opened[1]", "self._keyring.open(value, purpose=purpose)", "self._keyring"],
)
def test_a_further_accessor_within_keys_is_found(returned: str) -> None:
    planted = Source(f"{KEYS}.planted", f"def get(self):\n    return {returned}")

    assert faults(plaintext_users, {**package(), planted.name: planted}) == [f"not allowed: {KEYS}.planted:get"]


@pytest.mark.parametrize("rule", [rule for rule, rows in RULES.items() if rows])
def test_a_stale_row_is_found(rule) -> None:
    row = min(RULES[rule])
    emptied = Source(row.partition(":")[0], "")

    assert f"stale row: {row}" in faults(rule, {**package(), emptied.name: emptied})
