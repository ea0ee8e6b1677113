"""The part of ``init -restore`` that reads the lost cluster: its settings, its secrets and its backup."""

from __future__ import annotations

import io
import os
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from caserver.cli.files.init_texts import FORMER
from caserver.cli.files.secret_files import SecretFile, id_of, new_opener, text_of, to_plain, unopened, with_former
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import complain
from caserver.cli.programs.server_config import load
from caserver.cli.setup.flags import (
    FORMER_FLAG,
    SECRET_FLAG,
)
from caserver.common.environment import SystemEntropy
from caserver.common.file_types import is_dir
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.common.text.times import format_time
from caserver.errors import InvalidArchive
from caserver.server.config.agent_config import AgentConfig
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.sealed_secret.sealing import Sealing
from caserver.server.keys.sealed_values import Resealer, SnapshotKeys
from caserver.server.node.archive import ARCHIVE_MAX, read_meta
from caserver.server.node.snapshot_checks import SecretMissing, Verified, verify
from caserver.server.node.snapshot_resealing import resealed
from caserver.server.node.unpacking import open_snapshot
from caserver.server.raft.storage.file_names import FIRST_STATE
from caserver.server.state.stored.sealed import sealed_key_id

UNWRITTEN = "Nothing was written"


class Origin(NamedTuple):
    """The starting point of the cluster that ``init`` writes."""

    settings: dict[str, object]
    sealing: Sealing | None  # the commands of the new cluster
    lost_sealing: Sealing | None = None


class Beginning(NamedTuple):
    """What a new cluster takes from its backup."""

    datacenter: str
    files: dict[str, bytes]  # the copies of the backup and the former secrets, by their paths
    description: str
    facts: dict[str, object]  # for JSON


class _Former(NamedTuple):
    """The former secrets of the lost cluster."""

    secrets: list[Secret]
    unopened: list[Secret]


def keyring_of(secrets: Iterable[Secret]) -> Keyring:
    """Return the keys of plain secrets, of which the first one seals."""
    return Keyring(list(dict.fromkeys(decode_secret(secret.reveal()) for secret in secrets)))


def lost_cluster(parsed: Parsed, sealing: Sealing | None) -> Origin:
    """Return the settings that a restored cluster takes from the lost one, and its commands unless others are given."""
    if not parsed.texts("config-file"):
        path = parsed.text(SECRET_FLAG.name)
        if sealing is None:
            return Origin({SECRET_FLAG.key: path}, None)
        try:
            return Origin({"cluster_secret": SecretFile(Path(path), sealing).read()}, sealing, sealing)
        except OSError as exc:
            raise CommandFailed(f"-{SECRET_FLAG.name}: {worded(exc)}") from exc
    # Only the files count: a variable may name the secret of this machine instead.
    lost = load(Parsed(), {}, parsed.texts("config-file"), initialized=True)
    if not lost.cluster_secrets:
        raise CommandFailed("the configuration names no cluster secret; give -secret-file instead")
    try:
        secrets = to_plain(lost.cluster_secrets, lost.sealing, UNWRITTEN)
    except CommandFailed as exc:
        raise CommandFailed(
            f"{exc}\nRepair the key service, or give -{SECRET_FLAG.name} with the secret from a plain copy or from the "
            "disk of a server"
        ) from exc
    ports = {f"ports.{name}": getattr(lost.ports, name) for name in ("http", "https", "server", "forward")}
    settings: dict[str, object] = {
        **{key: port for key, port in ports.items() if port},
        **({"datacenter": lost.datacenter} if lost.names_datacenter else {}),
        "tls.names": list(lost.tls.names) if lost.tls else [],
        "cluster_secret": [secret.reveal() for secret in secrets],
    }
    return Origin(settings, sealing or lost.sealing, lost.sealing)


def _former_lines(parsed: Parsed) -> dict[Secret, Path]:
    """Read the named file, and that of the lost folder: the operator deletes this folder after the restore."""
    sources = [Path(os.path.realpath(name)) for name in parsed.texts("config-file") or [parsed.text(SECRET_FLAG.name)]]
    folders = [source.parent if is_dir(source) else source.parent.parent for source in sources]
    beside = [folder / FORMER for folder in folders if os.path.isfile(folder / FORMER)]  # noqa: PTH113 - never raises
    named = [Path(name)] if (name := parsed.text(FORMER_FLAG.name)) else []
    lines: dict[Secret, Path] = {}
    for path in (*named, *beside):
        try:
            lines |= dict.fromkeys(SecretFile(path).lines(may_be_empty=True), path)
        except OSError as exc:
            if path in named:
                raise CommandFailed(f"{UNWRITTEN}: cannot read the former secrets: {worded(exc)}") from exc
            complain(f"Warning: the former secrets are not copied, so keep the old folder: {exc}")
    return lines


def _former(sources: Mapping[Secret, Path], sealing: Sealing | None) -> _Former:
    former = _Former([], [])
    opener = new_opener()
    for line, path in sources.items():
        result = opener.open(line, sealing)
        if isinstance(result, Secret):
            former.secrets.append(result)
        elif id_of(line) or path.name == FORMER:
            former.unopened.append(line)
            complain(f"Warning: {unopened(line, path)}: {result.reason}")
        else:
            raise CommandFailed(f"-{FORMER_FLAG.name}: {path}: {result.reason}")
    return former


def _verified(data: bytes, secrets: Sequence[Secret], former: Sequence[Secret]) -> tuple[bytes, Verified]:
    """Return a backup that needs no ``former`` secret, checked as the servers will; InvalidArchive."""
    if len(data) > ARCHIVE_MAX:
        raise InvalidArchive(
            f"it is larger than {ARCHIVE_MAX >> 20} MiB; compress it with gzip if it is a plain tar, or see "
            "`caserver help consul` if Consul saved it"
        )
    seal = read_meta(io.BytesIO(data)).seal
    keyring = keyring_of([*secrets, *former])
    keys = SnapshotKeys(keyring)
    if not seal:
        raise InvalidArchive("caserver did not save it; for a snapshot of Consul, see `caserver help consul`")
    snapshot = verify(data, keys)
    needed = {sealed_key_id(seal), *snapshot.key_ids}
    if needed.issubset(keyring_of(secrets).key_ids):
        return data, snapshot
    complain(
        "Warning: the backup is from before a change of the secret. If the former secret was stolen, the thief has the keys "
        "in this backup, and could have forged it: see `caserver help stolen-server`"
    )
    return _verified(resealed(snapshot, Resealer(keyring), keys, SystemEntropy()), secrets, ())


def _supply(missing: Sequence[str], parsed: Parsed, sources: Mapping[Secret, Path]) -> str:
    """Return how to give the secrets with these IDs to ``init``. A change by hand leaves no file of former secrets."""
    secret = f"the secret of key {', '.join(missing)}, which the servers had at the time of the backup,"
    if named := parsed.text(FORMER_FLAG.name):
        return f"add {secret} as a line to {printable(named)}, and repeat the command"
    if found := next((path for line, path in sources.items() if id_of(line) in missing), None):
        return f"repeat the command with -{FORMER_FLAG.name}={printable(shlex.quote(str(found)))}"
    return f"write {secret} into a file, and repeat the command with -{FORMER_FLAG.name}=FILE"


def _datacenter(parsed: Parsed, config: AgentConfig, saved: str) -> str:
    """Return the datacenter of the new cluster: the given one, or otherwise that of the backup."""
    if not config.names_datacenter and saved:
        return saved
    if saved not in {"", config.datacenter}:
        complain(
            f'Warning: the backup is of the datacenter "{saved}", but the servers get "{config.datacenter}", which changes '
            f"every SPIFFE ID; to keep the IDs, run init again with -datacenter={saved}"
        )
    elif SECRET_FLAG.name in parsed.given and not config.names_datacenter:
        complain("Warning: the datacenter is dc1; if the lost cluster had another one, run init again with -datacenter")
    return config.datacenter


def _read_backup(parsed: Parsed, secrets: Sequence[Secret], sealing: Sealing | None) -> tuple[bytes, Verified, _Former]:
    """Return the backup in a form that servers with these secrets can restore; otherwise CommandFailed."""
    path = parsed.text("restore")
    sources = _former_lines(parsed)
    former = _former(sources, sealing)
    try:
        with open_snapshot(Path(path)) as file:
            data = file.read(ARCHIVE_MAX + 1)
        data, snapshot = _verified(data, secrets, former.secrets if FORMER_FLAG.name in parsed.given else ())
    except OSError as exc:
        raise CommandFailed(f"-restore={printable(path)}: {exc.strerror}; name a backup that you can read") from exc
    except SecretMissing as exc:
        raise CommandFailed(
            f"-restore={printable(path)}: it is sealed with key {', '.join(exc.missing)}, but the secret has only "
            f"{', '.join(exc.held)}; {_supply(exc.missing, parsed, sources)}"
        ) from exc
    except InvalidArchive as exc:
        raise CommandFailed(f"-restore={printable(path)}: {worded(exc)}") from exc
    return data, snapshot, former


def _described(snapshot: Verified) -> tuple[str, dict[str, object]]:
    """Return the CA and the time of a backup, as a sentence and for JSON."""
    state = snapshot.state
    saved = format_time(snapshot.meta.saved_at) if snapshot.meta.saved_at else None
    cluster = f" (cluster ID {state.cluster_id})" if state.chosen_domain else ""
    sentence = f"The servers begin with the CA {state.trust_domain}{cluster}, as saved at {saved or 'an unknown time'}."
    return sentence, {"Backup": {"TrustDomain": state.trust_domain, "SavedAt": saved}}


def backup_for_pods(parsed: Parsed) -> tuple[bytes, str, dict[str, object]]:
    """Return a backup that pods with the given secret can restore, and its description as a sentence and for JSON."""
    try:
        secrets = [*map(Secret, SecretFile(Path(parsed.text(SECRET_FLAG.name))).read())]
    except OSError as exc:
        raise CommandFailed(f"-{SECRET_FLAG.name}: {worded(exc)}") from exc
    if not all(map(id_of, secrets)):
        raise CommandFailed(
            f"-{SECRET_FLAG.name}: a line is not a cluster secret; give the content of caserver-cluster"
        )
    data, snapshot, _ = _read_backup(parsed, secrets, None)
    return data, *_described(snapshot)


def restored_files(parsed: Parsed, config: AgentConfig, origin: Origin) -> Beginning:
    """Verify the backup, and return what the new cluster takes from it."""
    data, snapshot, former = _read_backup(parsed, config.cluster_secrets, origin.lost_sealing)
    if (mode := snapshot.state.acl.mode) and (mode.default_allow or not mode.enabled):
        complain(
            f"Warning: the backup has ACLs {mode}, so any client gets leaves; before you open the port of HTTPS, run "
            "`caserver acl enable -default-policy=deny`"
        )
    if len(config.cluster_secrets) > 1:
        complain(
            f"Warning: the servers accept all {len(config.cluster_secrets)} secrets, also a former or stolen one; when "
            "they run, follow `caserver secret` to drop all but the first"
        )
    datacenter = _datacenter(parsed, config, snapshot.datacenter)
    if (root := snapshot.state.active_root) and root.key_name:
        complain(
            f"Warning: the CA signs with the key {printable(root.key_name.label)} in an HSM; give each server "
            "connect { pkcs11 { ... } } and its PIN, as `caserver help hsm` says"
        )
    beginning, facts = _described(snapshot)
    description = (
        f"{beginning}\n"
        "The old servers must not run any more. Repeat every later deletion, denial and withdrawal.\n"
        "Hosts keep calling the old addresses: move their DNS names, or see `caserver help restore`.\n"
    )
    files = {f"{name}/data/{FIRST_STATE}": data for name in config.peers}
    if former.secrets or former.unopened:
        lines = with_former([*config.cluster_secrets, *former.secrets], former.unopened, config.sealing, UNWRITTEN)
        files[FORMER] = text_of(lines).encode()
    return Beginning(datacenter, files, description, facts)
