"""The objects that files declare: reads them, compares them with a cluster, and exports those of a cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

from caserver.cli.apply import hcl
from caserver.cli.apply.auth_methods import AuthMethods
from caserver.cli.apply.blocks import Block, Faults
from caserver.cli.apply.ca_settings import CASettings
from caserver.cli.apply.cluster import Cluster, Stored
from caserver.cli.apply.jwt_issuer import JWTIssuer
from caserver.cli.apply.plan import Declared, Difference, Kind, OfAnyKind, Plan
from caserver.cli.apply.policies import Policies
from caserver.cli.apply.services import Services
from caserver.cli.calls.api import CallFailed
from caserver.cli.printers.output import as_json
from caserver.common.settings.document import SUFFIXES, Document, read_declarations
from caserver.common.settings.skipped import Skipped
from caserver.common.settings.sources import Keys, Settings, files_in
from caserver.common.text import placeholders
from caserver.common.text.fields import Fault, fold
from caserver.common.text.quoting import printable
from caserver.errors import ErrorCode

# In the order of their writes. A service may need a new setting of the CA, and policies decide the caller's access.
KINDS: tuple[Kind[OfAnyKind, OfAnyKind], ...] = (CASettings(), Services(), JWTIssuer(), AuthMethods(), Policies())
_KEYS = Keys((), (), (), others=[kind.key for kind in KINDS])
_FILE_MAX = 32 << 20  # bytes; enough for the export of a cluster at its limits
# Keys that show the file of a program.
OF_SERVERS = frozenset({"data_dir", "peer", "connect"})
_OF_PROGRAMS = OF_SERVERS | {"workload", "servers", "join_file", "state_dir"}
# Blocks that people may expect. A file that is applied again must not let a revoked host or a thief back in.
_NEVER = {
    "host": "caserver invite",
    "token": "caserver tokens create",
    "partner": "caserver partners add",
    "bar": "caserver barred add",
    "deny": "caserver services deny",
}


@dataclass
class Mesh:
    """The content of valid files."""

    declarations: dict[str, dict[str, Declared[OfAnyKind]]] = field(default_factory=dict)  # only the declared kinds
    gaps: list[str] = field(default_factory=list)  # why the files may lack objects that they should have
    skipped: list[Skipped] = field(default_factory=list)  # may declare objects, or belong to something else
    warnings: list[str] = field(default_factory=list)  # others, about the files themselves
    faults: Faults = field(default_factory=Faults)

    def warnings_alone(self) -> list[str]:
        """Return the warnings that need no cluster."""
        found = (kind.warnings_alone(self.declarations) for kind in self._kinds())
        return [*self.gaps, *self.warnings, *(text for texts in found for text in texts)]

    def plan(self, cluster: Cluster, *, prunes: bool) -> Plan:
        """Compare the files with a cluster; FaultyConfig if it would refuse any change."""
        plan = Plan(cluster, self.declarations, warnings=[*self.gaps, *self.warnings])
        for kind in self._kinds():
            stored = kind.stored(cluster)
            differences = []
            for difference in _differences(kind, self.declarations[kind.key], stored):
                if difference.declared or prunes:
                    differences.append(difference)
                else:
                    plan.undeclared.append((kind.key, difference.name))
            plan.refusals += self._protected(kind, [each.name for each in differences if each.declared is None])
            if differences:
                kind.plan(plan, differences, stored)
        for title, reason in plan.refusals:
            self.faults.add(Fault(title, reason))
        self.faults.require_none()
        return plan

    def _protected(self, kind: Kind[OfAnyKind, OfAnyKind], deleted: Sequence[str]) -> Iterator[tuple[str, str]]:
        """Yield a refusal for each deleted object that a skipped file names. That file has probably been moved or renamed."""
        for entry in self.skipped if deleted else ():
            for name, file in entry.naming(deleted, _FILE_MAX).items():
                reason = f"-prune would delete it, but it may be declared in {file}, which is skipped"
                remedy = "To delete the object, name the files instead of their directory"
                yield hcl.heading(kind.key, name), printable(f"{reason}, because {entry.reason}. {remedy}")

    def _kinds(self) -> list[Kind[OfAnyKind, OfAnyKind]]:
        return [kind for kind in KINDS if kind.key in self.declarations]


def _differences(
    kind: Kind[OfAnyKind, OfAnyKind],
    declarations: Mapping[str, Declared[OfAnyKind]],
    stored: Mapping[str, Stored[OfAnyKind]],
) -> Iterator[Difference[OfAnyKind, OfAnyKind]]:
    names = {kind.identity(name): name for name in stored}
    for identity, declared in declarations.items():
        name = names.pop(identity, declared.name)
        present = stored.get(name, Stored())
        wanted = kind.wanted(declared, present.value)
        if wanted != present.value:
            yield Difference(name, present, wanted, declared)
    yield from (Difference(name, stored[name], None, None) for name in sorted(names.values()) if kind.is_named)


def read_mesh(paths: Sequence[str]) -> Mesh:
    """Read files, and the files in directories; FaultyConfig with all faults."""
    listing = Settings(_KEYS)
    found = documents(paths, listing)
    mesh = Mesh(gaps=listing.warnings, skipped=listing.skipped, warnings=[each.warning for each in listing.skipped])
    for fault in listing.faults:
        mesh.faults.add(fault)
    for document in found:
        for fault in document.faults:
            mesh.faults.add(fault, document.name)
        mesh.warnings += (each.warning for each in document.placeholders if fold(each.key) != fold(hcl.TEMPLATE))
        if not _read_file(mesh, Block(document, (), document.values, mesh.faults)):
            mesh.gaps.append(f"{document.name}: declares nothing")
    for kind in KINDS:
        kind.check_together(list(mesh.declarations.get(kind.key, {}).values()))
    mesh.faults.require_none()
    return mesh


def documents(paths: Sequence[str], listing: Settings | None = None) -> list[Document]:
    """Read the files. A broken link in a directory is a fault, so that -prune does not delete the objects of its file."""
    links = (link for path in paths for link in sorted(Path(path).glob("[!.]*")) if link.suffix in SUFFIXES)
    broken = (link for link in links if not os.path.exists(link))  # noqa: PTH110 - never raises
    files = dict.fromkeys((*files_in(paths, listing or Settings(_KEYS)), *broken))
    return [read_declarations(path, listed=[hcl.REPEATED], limit=_FILE_MAX) for path in files]


def _read_file(mesh: Mesh, top: Block) -> bool:
    """Add the objects of a file, and return whether it declares any kind."""
    if foreign := sorted(top.values.keys() & _OF_PROGRAMS):  # each of its other keys would be a fault, too
        top.fault(
            foreign[0], "is a setting of a server or workload agent", "give a file as `caserver export` prints it"
        )
        return True
    tables = [(kind, table) for kind in KINDS for table in top.repeated(kind.key)]
    for kind, table in tables:
        known = mesh.declarations.setdefault(kind.key, {})
        for name, block in table.labelled() if kind.is_named else [("", table)]:
            declared = Declared(name, kind.read(name, block), block)
            first = known.setdefault(kind.identity(name), declared)
            if first is not declared:
                block.repeats(first.block)
    for key, command in _NEVER.items():
        if top.fields.spelling(key):
            top.fault(key, "cannot be declared, because a repeated run would undo a revocation", f"use `{command}`")
    top.finish(also_known=[key for key in _NEVER if top.fields.spelling(key)])
    return bool(tables)


def exported(cluster: Cluster) -> dict[str, hcl.Table]:
    """Return the content of a file that declares all that a cluster has."""
    found: dict[str, hcl.Table] = {}
    for kind in KINDS:
        try:
            stored = kind.stored(cluster)
        except CallFailed as exc:
            if exc.cause.code is not ErrorCode.ACL_DISABLED:
                raise
        else:
            blocks = kind.exported({name: stored[name].value for name in sorted(stored)})
            found[kind.key] = blocks if kind.is_named else blocks.get("", kind.without_objects)
    return found


def as_json_file(content: Mapping[str, hcl.Table]) -> str:
    """Return the text of ``exported``, with escapes for what would look like a placeholder or a wrong encoding."""
    lines = as_json(content).replace("\ufffd", r"\ufffd").split("\n")
    return "\n".join(
        line if line.lstrip().startswith(f'"{hcl.TEMPLATE}":') else placeholders.MARK.sub(placeholders.escape, line)
        for line in lines
    )


def as_hcl(content: Mapping[str, hcl.Table]) -> str:
    """Return the text of ``exported``. An empty block declares a kind without objects, so that -prune covers it."""
    blocks = []
    for kind in (kind for kind in KINDS if kind.key in content):
        table = content[kind.key]
        tables = cast("Mapping[str, hcl.Table]", table) if kind.is_named and table else {"": table}
        blocks += ["\n".join(hcl.block(hcl.heading(kind.key, name), inner)) for name, inner in tables.items()]
    return "\n\n".join(blocks)
