"""Reads the tables of a file, and gives each fault its file and line."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from caserver.common.settings.document import Document, KeyPath
from caserver.common.text.fields import Fault, FaultyConfig, Fields, fold
from caserver.common.text.quoting import printable
from caserver.errors import InvalidRequest

# The readers of these keys never show their values, and drop a private key that shares a file with a certificate.
_TAKE_PEM = frozenset(map(fold, ("ca_cert", "jwks_ca_cert", "jwt_validation_pub_keys", "private_key", "root_cert")))
_DURATIONS = ("ttl", "period", "leeway")  # ends of keys
_MILLISECOND = 10**6


def _lacks_unit(value: object) -> bool:
    """A plain number counts nanoseconds, as in the API. Nobody means less than a millisecond."""
    return isinstance(value, int | float) and 0 < value < _MILLISECOND


def _has_private_key(value: object) -> bool:
    texts = value if isinstance(value, list) else [value]
    return any(isinstance(text, str) and "PRIVATE KEY-----" in text for text in texts)


@dataclass
class Faults:
    """The faults of all files."""

    _found: list[tuple[str, int, Fault]] = field(default_factory=list)

    def add(self, fault: Fault, file: str = "", line: int = 0) -> None:
        """Note a fault; ``file`` and ``line`` decide its place in the report."""
        self._found.append((file, line, fault))

    def require_none(self) -> None:
        """Raise FaultyConfig with all faults."""
        if self._found:
            raise FaultyConfig([fault for *_, fault in sorted(self._found, key=lambda found: found[:2])])


class Block:
    """One table of a file. Read its keys with ``fields``, then call ``finish``."""

    def __init__(self, source: Document, path: KeyPath, values: Mapping[str, object], faults: Faults) -> None:
        self._source = source
        self._path = path
        self._faults = faults
        misplaced = [key for key, value in values.items() if fold(key) not in _TAKE_PEM and _has_private_key(value)]
        for key in misplaced:  # any other message, and the plan, could show the value
            self._fault((*path, key), "has a private key", "remove it from the file")
        unitless = [key for key, value in values.items() if fold(key).endswith(_DURATIONS) and _lacks_unit(value)]
        for key in unitless:
            problem = f"{json.dumps(values[key])} would count nanoseconds"
            self._fault((*path, key), problem, 'write a duration with its unit, such as "30s" or "24h"')
        self.values = {key: value for key, value in values.items() if key not in (*misplaced, *unitless)}
        self.fields = Fields(self.values)

    @property
    def origin(self) -> str:
        """File and line."""
        return f"{self._source.name}:{self._line(self._path)}"

    def fault(self, key: str, problem: str, remedy: str = "") -> None:
        """Note a fault of a key, or of the whole block if ``key`` is empty."""
        self._fault((*self._path, self.fields.spelling(key) or key) if key else self._path, problem, remedy)

    @contextmanager
    def checking(self, key: str = "") -> Iterator[None]:
        """Turn the refusal of one of the server's checks into faults of a key."""
        try:
            yield
        except InvalidRequest as exc:
            for line in exc.detail.splitlines():
                self.fault(key, line)

    def text(self, key: str, check: Callable[[str], object] = str) -> str:
        """Return the text of a key, or an empty one. ``check`` raises InvalidRequest."""
        text = self.fields.text(key) or ""
        with self.checking(key):
            check(text)
        return text

    def require_size(self, body: object, limit: int) -> None:
        """Note a fault if the request for this block would have more bytes than the servers accept."""
        if (size := len(json.dumps(body))) > limit:
            self.fault("", f"needs a request of {size} bytes, but the limit is {limit}", "shorten it")

    def repeats(self, first: Block) -> None:
        """Note that an earlier block declares the same object."""
        self.fault("", f"given twice (first at {first.origin})", "keep one of them")

    def repeated(self, key: str) -> list[Block]:
        """Return the blocks of a key, which has one table or a list of them."""
        value = self.fields.raw(key)
        return self._tables((*self._path, self.fields.spelling(key) or key), value)

    def single(self, key: str) -> Block | None:
        """Return the only block of a key."""
        return self._only(self.repeated(key))

    def labelled(self) -> Iterator[tuple[str, Block]]:
        """Yield the blocks of a table whose keys are names, with these names."""
        for name, value in self.values.items():
            items = value if isinstance(value, list) and value else [value]
            if not all(isinstance(item, Mapping) for item in items):
                self._fault((*self._path, name), "is not a block", f'write {self._path[0]} "NAME" {{ ... }}')
            elif block := self._only(self._tables((*self._path, name), value)):
                yield name, block

    def finish(self, *, also_known: Collection[str] = ()) -> None:
        """Note the faults of the keys that were read, and the unknown keys."""
        self.fields.finish(also_known=also_known)
        for fault in self.fields.faults:
            self.fault(fault.field, fault.problem, fault.remedy)

    def _tables(self, path: KeyPath, value: object) -> list[Block]:
        """Tools that convert HCL to JSON write every block as a list of tables."""
        if isinstance(value, list):
            return [block for number, item in enumerate(value, 1) for block in self._tables((*path, str(number)), item)]
        if isinstance(value, Mapping):
            return [Block(self._source, path, value, self._faults)]
        if value is not None:
            self._fault(path, "is not a block", "write { ... }")
        return []

    @staticmethod
    def _only(blocks: list[Block]) -> Block | None:
        for block in blocks[1:]:
            block.repeats(blocks[0])
        return blocks[0] if blocks else None

    def _fault(self, path: KeyPath, problem: str, remedy: str) -> None:
        line = self._line(path)
        file = self._source.name
        fault = Fault(printable(".".join(path)), printable(problem), printable(remedy), origin=f"{file}:{line}")
        self._faults.add(fault, file, line)

    def _line(self, path: KeyPath) -> int:
        """Return the line of a key. A missing key has the line of its block."""
        while path and path not in self._source.lines:
            path = path[:-1]
        return self._source.lines.get(path, 1)
