"""Reads and writes files of cluster secrets, whether plain or sealed. No command does that in another way."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.files import places
from caserver.cli.files.init_texts import FORMER, NEXT
from caserver.cli.frame.failures import Action, worded
from caserver.cli.frame.flags import CommandFailed
from caserver.common.environment import SystemEntropy
from caserver.common.file_types import exists
from caserver.common.files import replacing
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import read_text
from caserver.errors import Corrupt
from caserver.server.config.seal_settings import sealing_in
from caserver.server.keys.sealed_secret.lines import key_id
from caserver.server.keys.sealed_secret.opener import Opener
from caserver.server.keys.sealed_secret.sealing import Sealing, opened, sealed

NEW_COPY = "Copy the folder to a new directory in your safe place."


class ClusterKeys(NamedTuple):
    """The IDs of the secrets of a running cluster."""

    held: Sequence[str]  # in the order of a server's file
    needed: frozenset[str]  # by a backup that any server saves now


def cluster_keys(api: API) -> ClusterKeys:
    """Ask any server, also without a leader; CommandFailed."""
    keyring = api.ask(Action("read the keyring"), routes.GET_OPERATOR_KEYRING, query={"stale": ""})
    lists = [node["Keys"] for node in keyring.get("Nodes", ()) if node.get("Keys")]
    if not lists:
        raise CommandFailed("no server has announced its keys yet; try again")
    sealing = [key["ID"] for key in keyring.get("Keys", ()) if key.get("Seals")]
    held = dict.fromkeys(key for keys in (*lists, sealing) for key in keys)
    return ClusterKeys(list(held), frozenset(keys[0] for keys in lists).union(sealing))


@contextmanager
def _naming(source: object) -> Iterator[None]:
    try:
        yield
    except (ValueError, Corrupt) as exc:
        raise CommandFailed(f"{source}: {worded(exc)}") from exc


def text_of(lines: Iterable[Secret]) -> str:
    """Return the content of a file with these lines."""
    return "".join(f"{each.reveal()}\n" for each in lines)


def key_ids(lines: Iterable[Secret], source: object) -> list[str]:
    """Return the ID of each secret, without running a command; CommandFailed."""
    with _naming(source):
        return [key_id(each) for each in lines]


def id_of(line: Secret) -> str:
    """Return the ID of the secret in a line; empty if the line is damaged."""
    try:
        return key_ids([line], "")[0]
    except CommandFailed:
        return ""


def unopened(line: Secret, source: object) -> str:
    """Return the statement that a line does not open."""
    key = id_of(line)
    return f"key {key} in {source} does not open" if key else f"a line in {source} does not open"


def new_opener() -> Opener:
    """Return an opener, which says of each line whether it opens, is dead, or cannot be checked."""
    return Opener(SystemEntropy())


def import_remedy(directory: Path) -> str:
    """Return how a folder gets the secret of its running cluster."""
    command = f"caserver secret import -dir={shlex.quote(str(directory))} -"
    return f"take the secret from a server: pipe its file {places.SECRET}, as from ssh, into `{command}`"


def to_plain(lines: Iterable[Secret], sealing: Sealing | None, source: object) -> tuple[Secret, ...]:
    """Return the secrets in stored lines; CommandFailed."""
    with _naming(source):
        return opened(lines, sealing)


def to_stored(lines: Iterable[Secret], sealing: Sealing | None, source: object) -> tuple[Secret, ...]:
    """Return the lines for a file. With commands, none of them is plain; CommandFailed."""
    with _naming(source):
        return sealed(lines, sealing)


def with_former(
    secrets: Iterable[Secret], kept: Iterable[Secret], sealing: Sealing | None, source: object
) -> tuple[Secret, ...]:
    """Return the lines of former.secrets: ``secrets``, and then each line of ``kept`` with another key; CommandFailed.

    No kept line is opened, so a dead or damaged one stops nothing, and is not lost. Several lines of one secret all
    stay, because each may need another sealing key.
    """
    known = {id_of(secret): secret for secret in secrets}
    lines = dict.fromkeys([*known.values(), *(line for line in kept if id_of(line) not in known)])
    return tuple(to_stored([line], sealing, source)[0] if id_of(line) else line for line in lines)


@dataclass(slots=True)
class SecretFile:
    """One file, with the commands of the server that it belongs to. Methods raise CommandFailed or OSError."""

    path: Path
    sealing: Sealing | None = None
    _secrets: dict[Secret, Secret] = field(default_factory=dict)  # by line, so that no command runs twice

    def lines(self, *, may_be_empty: bool = False) -> tuple[Secret, ...]:
        """Return the lines as they are stored."""
        return tuple(map(Secret, read_text(self.path, may_be_empty=may_be_empty).split()))

    def read(self) -> list[str]:
        """Return the plain secrets."""
        lines = self.lines()
        unknown = [each for each in lines if each not in self._secrets]
        self._secrets.update(zip(unknown, to_plain(unknown, self.sealing, self.path), strict=True))
        return [self._secrets[each].reveal() for each in lines]

    def write(self, secrets: Sequence[str]) -> None:
        """Store plain secrets. With commands, each one is sealed and opened again before the file is replaced."""
        known = {secret: line for line, secret in self._secrets.items()}
        plain = [*map(Secret, secrets)]
        lines = to_stored([known.get(each, each) for each in plain], self.sealing, self.path)
        self.replace(lines)
        self._secrets = dict(zip(lines, plain, strict=True))

    def replace(self, lines: Iterable[Secret]) -> None:
        """Store exactly these lines, in one step. The file keeps its owner and mode."""
        path = self.path.resolve()
        former = path.stat() if exists(path) else None
        with replacing(path, mode=former.st_mode & 0o777 if former else 0o600) as file:
            if former:
                os.fchown(file.fileno(), former.st_uid, former.st_gid)
                os.fchmod(file.fileno(), former.st_mode & 0o777)
            file.write(text_of(lines).encode())


@dataclass(frozen=True, slots=True)
class Folder:
    """The files of secrets in the folder of ``init``. Those of the whole cluster use the commands of any server."""

    servers: Sequence[SecretFile]
    next: SecretFile
    former: SecretFile

    @classmethod
    def at(cls, directory: Path) -> Folder:
        """Find the files, and read the commands beside them; CommandFailed or InvalidConfig."""
        servers = [
            SecretFile(each, sealing_in(settings) if exists(settings := each.with_name("agent.hcl")) else None)
            for each in sorted(directory.glob("*/cluster_secret"))
        ]
        if not servers:
            raise CommandFailed(f"-dir: {directory} has no folder of a server; give the directory of `caserver init`")
        sealing = next((each.sealing for each in servers if each.sealing), None)
        return cls(servers, SecretFile(directory / NEXT, sealing), SecretFile(directory / FORMER, sealing))

    @property
    def directory(self) -> Path:
        """The path of the folder."""
        return self.former.path.parent

    def files(self) -> list[SecretFile]:
        """Return the files that exist."""
        return [*self.servers, *(file for file in (self.next, self.former) if exists(file.path))]

    def remedy(self, file: SecretFile) -> str:
        """Return how to repair one of the files."""
        if file is self.next:
            return f"delete the file if no server has that key; otherwise {import_remedy(self.directory)}"
        if file is not self.former:
            return import_remedy(self.directory)
        flag = f"-dir={shlex.quote(str(self.directory))}"
        return (
            f"give the file {FORMER} of a plain copy to `caserver secret import {flag}`; or enable its version of the sealing "
            f"key again, and run `caserver secret seal {flag}`. Otherwise its backups are lost: move its line out of the file"
        )
