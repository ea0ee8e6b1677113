"""A plan, and what a kind of object must offer for it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, ClassVar, Literal, NamedTuple

from caserver.cli.apply.blocks import Block
from caserver.cli.apply.cluster import Cluster, Stored
from caserver.cli.apply.hcl import Table, heading
from caserver.cli.calls.api import CallFailed
from caserver.cli.calls.retries import status_of
from caserver.client import UnexpectedResponse

type OfAnyKind = Any  # type: ignore[explicit-any]  # a kind gets back only the values that it has made


@dataclass(frozen=True)
class Declared[DeclaredT]:
    """An object in a file."""

    name: str  # empty for the only object of its kind
    value: DeclaredT
    block: Block


Declarations = Mapping[str, Mapping[str, Declared[OfAnyKind]]]  # by kind, and by the identity of the object


@dataclass(frozen=True)
class Difference[DeclaredT, ValueT]:
    """An object that differs between the cluster and the files."""

    name: str
    stored: Stored[ValueT]
    wanted: ValueT | None  # None: it must go
    declared: Declared[DeclaredT] | None  # None: -prune deletes it

    @property
    def block(self) -> Block | None:
        """The place in the files."""
        return self.declared.block if self.declared else None


@dataclass(eq=False)
class Change:
    """One object in a plan, before and after, without secrets. None stands for a missing object."""

    kind: str
    name: str
    before: Table | None
    after: Table | None

    @property
    def action(self) -> Literal["create", "update", "delete"]:
        """What happens to the object."""
        return "create" if self.before is None else "delete" if self.after is None else "update"

    @property
    def title(self) -> str:
        """The object as a file names it."""
        return heading(self.kind, self.name)


class Write(NamedTuple):
    """One request of a change. The cluster is valid after each one, so the next run can go on from there."""

    change: Change
    send: Callable[[], Iterable[str] | None]  # returns the warnings that only the write can find


class Access(NamedTuple):
    """What a caller gains or loses."""

    who: str
    change: Literal["gains", "loses"]
    what: str


@dataclass
class Plan:
    """All that a run would do. Planning notes its faults at the blocks of the files."""

    cluster: Cluster
    declarations: Declarations
    writes: list[Write] = field(default_factory=list)  # in their order
    access: list[Access] = field(default_factory=list)
    effects: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    refusals: list[tuple[str, str]] = field(default_factory=list)  # title and reason, for objects without a block
    undeclared: list[tuple[str, str]] = field(default_factory=list)  # kind and name of what only -prune would delete

    @property
    def changes(self) -> list[Change]:
        """The changed objects, in the order of their first writes."""
        return list(dict.fromkeys(write.change for write in self.writes))


class Kind[DeclaredT, ValueT](ABC):
    """A kind of block: how a file declares its objects, and how the cluster stores and changes them."""

    key: str
    is_named = True
    without_objects: ClassVar[Table] = {}  # the block with which an export says that the cluster has none

    @abstractmethod
    def read(self, name: str, block: Block) -> DeclaredT:
        """Read one block, and note all faults that need no cluster."""

    @abstractmethod
    def stored(self, cluster: Cluster) -> dict[str, Stored[ValueT]]:
        """Return the objects of a cluster by name, without built-in ones."""

    @abstractmethod
    def wanted(self, declared: Declared[DeclaredT], present: ValueT | None) -> ValueT | None:
        """Return the object that a declaration asks for. Equal values mean the same."""

    @abstractmethod
    def shown(self, value: ValueT) -> Table:
        """Return the block of an object, without secrets."""

    @abstractmethod
    def plan(
        self,
        plan: Plan,
        differences: Sequence[Difference[DeclaredT, ValueT]],
        stored: Mapping[str, Stored[ValueT]],
    ) -> None:
        """Add the writes that remove these differences, and their consequences. Change nothing."""

    def identity(self, name: str) -> str:
        """Return the text that all spellings of a name share."""
        return name

    def check_together(self, _declared: Sequence[Declared[DeclaredT]]) -> None:  # noqa: B027 - most kinds have none
        """Note the faults that only several blocks have."""

    def warnings_alone(self, _declarations: Declarations) -> Iterable[str]:
        """Return the warnings that need no cluster, for ``validate``."""
        return ()

    def exported(self, values: Mapping[str, ValueT]) -> dict[str, Table]:
        """Return the blocks of all objects by name."""
        return {name: self.shown(value) for name, value in values.items()}

    def change(self, difference: Difference[DeclaredT, ValueT]) -> Change:
        """Return a difference as a plan shows it."""
        before = None if difference.stored.value is None else self.shown(difference.stored.value)
        after = None if difference.wanted is None else self.shown(difference.wanted)
        return Change(self.key, difference.name, before, after)


def without_defaults(table: Table) -> dict[str, object]:
    """Return a block without its empty values, and with lists for tuples."""
    return {key: list(value) if isinstance(value, tuple) else value for key, value in table.items() if value}


@contextmanager
def refused_at(block: Block | None) -> Iterator[None]:
    """Turn the refusal of a planned write into faults of its block."""
    try:
        yield
    except CallFailed as exc:
        is_about_block = status_of(exc) in (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT)
        if not (block and is_about_block and isinstance(exc.cause, UnexpectedResponse)):
            raise
        for line in exc.cause.text.strip().splitlines():
            block.fault("", line)
