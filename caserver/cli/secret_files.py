"""Reads and writes files of cluster secrets, whether plain or sealed. No command does that in another way."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.flags import CommandFailed
from caserver.common.files import replacing
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import read_text
from caserver.errors import Corrupt

if TYPE_CHECKING:
    from caserver.server.keys.sealed_secret.sealing import Sealing

NEXT, FORMER = "next.secret", "former.secrets"  # in the folder of `init`


@contextmanager
def _naming(source: object) -> Iterator[None]:
    try:
        yield
    except (ValueError, Corrupt) as exc:
        raise CommandFailed(f"{source}: {exc}") from exc


def text_of(lines: Iterable[Secret]) -> str:
    """Return the content of a file with these lines."""
    return "".join(f"{each.reveal()}\n" for each in lines)


def key_ids(lines: Iterable[Secret], source: object) -> list[str]:
    """Return the ID of each secret, without running a command; CommandFailed."""
    from caserver.server.keys.sealed_secret.lines import key_id  # noqa: PLC0415 - loads the certificate library

    with _naming(source):
        return [key_id(each) for each in lines]


def to_plain(lines: Iterable[Secret], sealing: Sealing | None, source: object) -> tuple[Secret, ...]:
    """Return the secrets in stored lines; CommandFailed."""
    from caserver.server.keys.sealed_secret.sealing import opened  # noqa: PLC0415 - as above

    with _naming(source):
        return opened(lines, sealing)


def to_stored(lines: Iterable[Secret], sealing: Sealing | None, source: object) -> tuple[Secret, ...]:
    """Return the lines for a file. With commands, none of them is plain; CommandFailed."""
    from caserver.server.keys.sealed_secret.sealing import sealed  # noqa: PLC0415 - as above

    with _naming(source):
        return sealed(lines, sealing)


@dataclass(slots=True)
class SecretFile:
    """One file, with the commands of the server that it belongs to. Methods raise CommandFailed or OSError."""

    path: Path
    sealing: Sealing | None = None
    _secrets: dict[Secret, Secret] = field(default_factory=dict)  # by line, so that no command runs twice

    def lines(self, *, may_be_empty: bool = False) -> tuple[Secret, ...]:
        """Return the lines as they are stored."""
        return tuple(map(Secret, read_text(self.path, may_be_empty=may_be_empty).split()))

    def read(self, *, may_be_empty: bool = False) -> list[str]:
        """Return the plain secrets."""
        lines = self.lines(may_be_empty=may_be_empty)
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
        former = path.stat() if path.exists() else None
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
        from caserver.server.config.seal_settings import sealing_in  # noqa: PLC0415 - as above

        servers = [
            SecretFile(each, sealing_in(settings) if (settings := each.with_name("agent.hcl")).exists() else None)
            for each in sorted(directory.glob("*/cluster_secret"))
        ]
        if not servers:
            raise CommandFailed(f"-dir: {directory} has no folder of a server; give the directory of `caserver init`")
        sealing = next((each.sealing for each in servers if each.sealing), None)
        return cls(servers, SecretFile(directory / NEXT, sealing), SecretFile(directory / FORMER, sealing))
