"""The cluster secret of a single server, which makes it at its first start and keeps it in its data directory.

The secret opens the CA keys, so it is never made again beside existing data. Of two starts at the same time, only one makes
it.
"""

from __future__ import annotations

import base64
from contextlib import closing
from pathlib import Path

from caserver.common.environment import Entropy
from caserver.common.file_types import exists
from caserver.common.text.text_files import decode
from caserver.errors import Corrupt
from caserver.server.config.agent_config import AgentConfig
from caserver.server.keys.keyring import SECRET_BYTES, Keyring, decode_secret
from caserver.server.keys.sealed_secret.sealing import opened
from caserver.server.raft.storage.disk import PosixDisk
from caserver.server.raft.storage.file_names import DATA_FILES

SECRET_FILE = "cluster_secret"  # noqa: S105 - the name of a file


def keyring_of(config: AgentConfig, entropy: Entropy) -> Keyring:
    """Return the keys of a server that starts. Without a configured secret it uses its own, which ``-dev`` never stores."""
    if (known := known_keyring(config)) is not None:
        return known
    secret = entropy.bytes(SECRET_BYTES) if config.data_dir is None else own_secret(config.data_dir, entropy)
    return Keyring([secret])


def known_keyring(config: AgentConfig) -> Keyring | None:
    """Return the keys of a server that has started before, for commands that read its files; None if it has none yet.

    Corrupt if its own secret is invalid, or if a sealed one does not open.
    """
    secrets = [decode_secret(secret.reveal()) for secret in opened(config.cluster_secrets, config.sealing)]
    if not secrets and config.data_dir is not None and (own := _read(config.data_dir)) is not None:
        secrets = [own]
    return Keyring(secrets) if secrets else None


def own_secret(data_dir: Path, entropy: Entropy) -> bytes:
    """Return the secret in ``data_dir``. The first start makes it and returns once it is durable.

    Corrupt if the secret is invalid, or missing beside data; OSError if another process uses the directory.
    """
    with closing(PosixDisk(data_dir)) as disk:
        disk.lock()  # before the first look: another start may be making the secret
        found = _read(data_dir)
        return _make(data_dir, disk, entropy) if found is None else found


def _read(data_dir: Path) -> bytes | None:
    path = data_dir / SECRET_FILE
    try:
        return decode_secret(decode(path.read_bytes()).strip())
    except FileNotFoundError:
        return None
    except ValueError as exc:
        raise Corrupt(f"{path}: {exc}; restore the file from a backup, it opens the CA keys of this server") from exc


def _make(data_dir: Path, disk: PosixDisk, entropy: Entropy) -> bytes:
    data = sorted(name for name in DATA_FILES if exists(data_dir / name))
    if data:
        raise Corrupt(
            f"{data_dir / SECRET_FILE} is missing, but {data_dir} contains {', '.join(data)}, which only this secret "
            "opens; restore it from a backup"
        )
    secret = entropy.bytes(SECRET_BYTES)
    disk.replace(SECRET_FILE, base64.b64encode(secret) + b"\n")
    return secret
