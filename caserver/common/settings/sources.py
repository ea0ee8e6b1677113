"""Merge the sources of settings: files, environment variables, flags, then ``-hcl`` texts. The last one wins.

Tables merge key by key, and lists that forbid something add up; any other value is replaced. Every value keeps its
origin (file and line, variable or flag), so that messages can name it. The name of a key tells the kind of its
value, such as a path for ``*_file``, so each value is read like the flag of that kind.

In a file, ``${dir}`` is the directory of that file. Other relative paths begin in the working directory.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from msgspec import Struct, field

from caserver.common.file_types import is_dir, is_file
from caserver.common.settings import document
from caserver.common.settings.document import DIRECTORY, KeyPath, begins_with_directory
from caserver.common.settings.paths import closed_directory
from caserver.common.settings.skipped import Skipped, skipped_in
from caserver.common.text import values
from caserver.common.text.fields import Fault, fold, nearest
from caserver.common.text.quoting import last_argument
from caserver.common.text.values import Kind

PREFIX = "CASERVER_"
# Read by the client commands, not by the agent.
_CLIENT_NAMES = ("ADDR", "SERVERS", "TOKEN", "TOKEN_FILE", "SSL", "SSL_VERIFY")
_CLIENT_TLS_NAMES = ("CACERT", "CAPATH", "CLIENT_CERT", "CLIENT_KEY", "TLS_SERVER_NAME")
CLIENT_VARIABLES = frozenset(
    [PREFIX + "HTTP_" + each for each in _CLIENT_NAMES] + [PREFIX + each for each in _CLIENT_TLS_NAMES]
)
# Keys whose values are secrets, in any table. All values in ``acl { tokens { } }`` are secrets, too.
_SECRETS = ("cluster_secret", "encrypt", "private_key", "token", "secret_id", "password", "jwt")
_SECRET_KEYS = frozenset(map(fold, _SECRETS))
# Kubernetes sets such variables in every container if a Service is called "caserver".
_SERVICE_LINK = re.compile(r"(^|_)(SERVICE_(HOST|PORT)(_\w+)?|PORT(_\d+_(TCP|UDP)\w*)?)$")
# Keys of commands, also those of Consul. Their shells and programs have templates of their own.
_COMMAND = re.compile(r"exec(_roots)?|\w+_(command|with)|args|handler")
_KINDS = (  # by the end of a dotted key
    (re.compile(r"(^|[._])(file|dir|directory|module)$|(^|\.)ca_path$"), Kind.WRITE),
    (re.compile(r"(^|\.)socket$"), Kind.SOCKET),
    (re.compile(r"(^|\.)trust_domain$"), Kind.TRUST_DOMAIN),
    (re.compile(r"[._](names|hosts)$"), Kind.HOST),
    (re.compile(r"_addr$|^servers$|^addresses\.\w+$"), Kind.ADDRESS),
)


class Keys(Struct, frozen=True):
    """Known keys by dotted path."""

    scalars: Collection[str]
    lists: Collection[str]  # scalars that may be lists; in the environment with commas or as JSON
    open_tables: Collection[str]  # tables with any keys, in any spelling; JSON in the environment
    renamed: Mapping[str, str] = field(default_factory=dict)  # former name of a scalar -> its name
    deny_lists: Collection[str] = ()  # lists from which a later source cannot remove an item
    others: Collection[str] = ()  # keys that only a file can set

    def outermost(self) -> set[str]:
        """Return the keys that begin a statement of a file."""
        return {key.partition(".")[0] for key in (*self.scalars, *self.open_tables, *self.others)}


class Settings(Struct):
    """The merged settings. ``incomplete``: a file could not be read completely, so a key may only seem to be missing."""

    keys: Keys
    values: dict[str, object] = field(default_factory=dict)
    origins: dict[KeyPath, str] = field(default_factory=dict)
    faults: list[Fault] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    incomplete: bool = False

    __repr__ = object.__repr__  # hides the secrets

    def merge(self, path: KeyPath, value: object, origin: Callable[[KeyPath], str]) -> None:
        """Set ``value`` at ``path``; a mapping is merged into the table there."""
        if isinstance(value, list) and len(value) == 1 and isinstance(value[0], Mapping):
            value = value[0]  # as in Consul: tools that convert HCL to JSON write every block like this
        if isinstance(value, Mapping):
            self._table(path, origin)
            for key, each in value.items():
                self.merge((*path, key), each, origin)
            return
        if renamed := self.keys.renamed.get(".".join(path)):
            path, origin = tuple(renamed.split(".")), _constant(origin(path))
        table = self._table(path[:-1], origin)
        is_open = ".".join(path[:-1]) in self.keys.open_tables
        if is_open:
            self._respell(table, path, origin(path))
        elif not any(".".join(path).startswith(f"{each}.") for each in self.keys.open_tables):
            value = self._read(".".join(path), value, origin(path))
        if is_open or ".".join(path) in self.keys.lists:
            value = self._after(table.get(path[-1]), value, path, origin(path))
        table[path[-1]] = value
        self.origins[path] = origin(path)

    def located(self, fault: Fault) -> Fault:
        """Return ``fault`` with the origin of its value."""
        key = fault.field.partition("[")[0] + "."  # the label of a block may have dots, too
        found = [path for path in self.origins if key.startswith(".".join(path) + ".")]
        return replace(fault, origin=self.origins[max(found, key=len)]) if found else fault

    def _read(self, key: str, value: object, origin: str) -> object:
        """Return a value in its plain spelling. One that cannot be read stays: its own check refuses it, if it has one."""

        def warn(text: str) -> None:
            self.warnings.append(f"{origin}: {key}: {text}")

        kind = next((kind for pattern, kind in _KINDS if pattern.search(key)), None)
        try:
            if key in self.keys.lists and (given := _items(value)):
                found = [each for text in given for each in values.read_list(kind or Kind.WORD, text, warn)]
                return found[0] if isinstance(value, str) and len(found) == 1 else found
            return values.read(kind, value, warn) if isinstance(value, str) else value
        except values.Misread as exc:
            warn(str(exc))
            return value

    def _table(self, path: KeyPath, origin: Callable[[KeyPath], str]) -> dict[str, object]:
        table = self.values
        for index, key in enumerate(path):
            inner = table.get(key)
            if not isinstance(inner, dict):
                inner = {}
                table[key] = inner
                self.origins[path[: index + 1]] = origin(path[: index + 1])
            table = inner
        return table

    def _respell(self, table: dict[str, object], path: KeyPath, origin: str) -> None:
        # Two spellings in one source are a fault that is reported later. A later source replaces either spelling.
        for key in [key for key in table if fold(key) == fold(path[-1]) and key != path[-1]]:
            if _source(self.origins[(*path[:-1], key)]) != _source(origin):
                table[path[-1]], self.origins[path] = table.pop(key), self.origins[(*path[:-1], key)]

    def _after(self, earlier: object, later: object, path: KeyPath, origin: str) -> object:
        """Return the value of a key that two sources set, and warn if a list loses items."""
        key, old, new = ".".join(path), _items(earlier), _items(later)
        if old is None or new is None:
            return later
        if key in self.keys.deny_lists:
            return list(dict.fromkeys(old + new))
        if set(old) - set(new) and (isinstance(earlier, list) or isinstance(later, list)):
            self.warnings.append(
                f"{key}: {origin} replaces the list of {self.origins[path]}; write all items in one place"
            )
        return later


def _items(value: object) -> list[str] | None:
    """Return the texts in a value, as ``Fields.texts`` reads them; None for a value of another type."""
    items = [] if value is None else [value] if isinstance(value, str) else value
    return list(items) if isinstance(items, list | tuple) and all(isinstance(each, str) for each in items) else None


def gather(
    paths: Sequence[str],
    *,
    flags: Mapping[str, object],
    environ: Mapping[str, str],
    keys: Keys,
    pieces: Sequence[str] = (),
    file_format: str | None = None,
) -> Settings:
    """Merge files (or directories of files) in order, the environment, ``flags`` by dotted key, and ``pieces`` of HCL.

    ``file_format`` (hcl or json) overrides the suffixes of all files.
    """
    settings = Settings(keys)
    for path in files_in(paths, settings, file_format):
        _overlay_file(settings, path, file_format)
    _overlay_environment(settings, environ)
    for name, value in flags.items():
        settings.merge(tuple(name.split(".")), value, _constant("flag"))
    for number, text in enumerate(pieces, 1):
        _overlay(settings, document.parse_hcl("-hcl" if len(pieces) == 1 else f"-hcl (number {number})", text))
    if settings.skipped:  # an entry that a setting names, such as the data directory, has another purpose
        named = {os.path.realpath(text) for text in _texts_in(settings.values) if "\0" not in text}
        settings.warnings += (each.warning for each in settings.skipped if os.path.realpath(each.path) not in named)
    return settings


def _texts_in(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        yield from (text for each in value.values() for text in _texts_in(each))


def files_in(paths: Sequence[str], settings: Settings, file_format: str | None = None) -> list[Path]:
    """Return the files, and those in the directories. ``settings`` gets the faults, the warnings and what is skipped."""
    found: list[Path] = []
    directories: list[Path] = []
    for name in paths:
        path = Path(name)
        if closed_directory(path) or not is_dir(path):
            found.append(path)
            continue
        try:
            files = sorted(each for each in path.iterdir() if is_file(each))
        except OSError as exc:
            settings.faults.append(Fault(name, f"cannot be listed ({os.strerror(exc.errno or 0)})", "check the path"))
            settings.incomplete = True
            continue
        inside = [each for each in files if file_format or each.suffix in document.SUFFIXES]
        for each in files:
            if each.suffix.lower() in document.SUFFIXES and each not in inside and each not in map(Path, paths):
                settings.warnings.append(f"{each}: skipped; to use it, write its suffix in lower case")
        if not inside:
            settings.warnings.append(f"{name}: contains no *.hcl or *.json file")
        found.extend(inside)
        directories.append(path)
    for path in directories:
        settings.skipped += skipped_in(path, found, settings.keys.outermost())
    return found


def _overlay_file(settings: Settings, path: Path, file_format: str | None) -> None:
    read = document.read(path, file_format=file_format)
    _overlay(settings, read, path.absolute().parent)
    if _holds_secret(read.values):
        _warn_of_readers(path, settings)


def _overlay(settings: Settings, read: document.Document, directory: Path | None = None) -> None:
    settings.faults.extend(read.faults)
    settings.incomplete = settings.incomplete or bool(read.faults)
    settings.warnings += (each.warning for each in read.placeholders if not _COMMAND.fullmatch(each.key))

    def origin(key: KeyPath) -> str:
        line = read.lines.get(key)
        return f"{read.name}:{line}" if line else read.name

    settings.merge((), read.values if directory is None else _in_directory(read.values, directory), origin)


def _in_directory(value: object, directory: Path) -> object:
    """Replace ``DIRECTORY`` at the beginning of each text."""
    if isinstance(value, Mapping):
        return {key: _in_directory(each, directory) for key, each in value.items()}
    if isinstance(value, list):
        return [_in_directory(each, directory) for each in value]
    if isinstance(value, str) and begins_with_directory(value):
        return f"{directory}{value.removeprefix(DIRECTORY)}"
    return value


def _holds_secret(value: object, key: str = "") -> bool:
    if isinstance(value, Mapping):
        members = (each for each in value.items() if (key, each[0]) != ("pkcs11", "token"))  # that is a label
        return any(_holds_secret(each, "token" if key == "tokens" else name) for name, each in members)
    if isinstance(value, list):
        return any(_holds_secret(each, key) for each in value)
    return bool(value) and fold(key) in _SECRET_KEYS


def _warn_of_readers(path: Path, settings: Settings) -> None:
    found = path.stat()
    mode, excess = stat.S_IMODE(found.st_mode), excess_mode(found)
    if excess:
        remedy = f"run chmod {mode & ~excess:o} {last_argument(path)}"
        settings.warnings.append(f"{path}: contains a secret and other users can read it ({mode:04o}); {remedy}")


def excess_mode(found: os.stat_result) -> int:
    """Return the permission bits that a file with secrets must not have.

    The group may read a file of root, because the agent runs as another user.
    """
    return found.st_mode & (0o007 if found.st_uid == 0 else 0o077)


def _source(origin: str) -> str:
    return re.sub(r":\d+$", "", origin)


def _overlay_environment(settings: Settings, environ: Mapping[str, str]) -> None:
    scalars = {_variable(key): key for key in (*settings.keys.scalars, *settings.keys.renamed)}
    tables = {_variable(key): key for key in settings.keys.open_tables}
    for name in sorted(environ):
        value = environ[name]
        if not name.startswith(PREFIX) or not value or name in CLIENT_VARIABLES:
            continue
        table = next((each for each in tables if name.startswith(each + "_")), None)
        if name in scalars:
            key = scalars[name]
            value = value.rstrip("\r\n")  # of the file that filled the variable
            items = as_list(value) if key in settings.keys.lists else value
            settings.merge(tuple(key.split(".")), items, _constant(name))
        elif name in tables:
            _overlay_table(settings, tables[name], value, origin=name)
        elif table is not None:
            path = (*tables[table].split("."), name.removeprefix(table + "_").lower())
            settings.merge(path, value, _constant(name))
        elif not _SERVICE_LINK.search(name):
            near = nearest(name, [*scalars, *tables])
            settings.warnings.append(f"{name}: unknown setting, ignored" + (f"; did you mean {near}?" if near else ""))


def _constant(origin: str) -> Callable[[KeyPath], str]:
    return lambda _: origin


def _variable(key: str) -> str:
    return PREFIX + key.replace(".", "_").upper()


def _overlay_table(settings: Settings, key: str, value: str, *, origin: str) -> None:
    read = document.parse_json(origin, value)
    settings.faults.extend(read.faults)
    if not read.faults:
        settings.merge(tuple(key.split(".")), read.values, _constant(origin))


def as_list(text: str) -> object:
    """Return the list in one environment variable: JSON, or items separated by commas."""
    if text.lstrip().startswith("["):
        try:
            return json.loads(text)
        except ValueError:
            return text
    return [*filter(None, values.items(text))]
