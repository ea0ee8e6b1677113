"""Architecture rules: allowed imports, and the modules that may use the clock, randomness, threads, TLS and pysyncobj.

A commit that raises a limit or adds an exception here gives the reason.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from tests.testkit.judges.imports import PACKAGE, ROOT, dotted, imports, within

LINES_MAX = 600
DECISIONS_MAX = 20  # in one function, with conditional expressions, comprehensions, "and" and "or"
EXPORTS_MAX = 8  # names that a package's __init__ offers
BANNED_NAMES = {"utils", "util", "helpers", "helper", "common", "manager", "base", "types", "misc", "service"}

# Each wing, with the wings that it may import. ``commands``, ``errors`` and ``remedies`` are files that all may import.
WINGS = {
    "__main__": {"cli"},
    "cli": {"server", "host", "client", "health", "pki", "common"},
    "server": {"health", "pki", "common"},
    "host": {"client", "pki", "common"},
    "client": {"health", "pki", "common"},
    "health": {"pki", "common"},
    "pki": {"common"},
    "common": set(),
    "commands": set(),
    "errors": set(),
    "remedies": set(),
    "former": set(),
}
# The rooms of a wing, top to bottom. Imports go downwards, or stay within one room.
ROOMS = {
    "cli": (
        "dispatch",
        "ending",
        "released",
        "secret",
        "setup",
        "storage",
        "programs",
        "apply",
        "page",
        "access",
        "ca",
        "cluster",
        "manual",
        "files",
        "calls",
        "printers",
        "frame",
        "wording",
    ),
    "server": (
        "daemon",
        "api",
        "imports.consul",
        "node",
        "imports.first_release",
        "authority",
        "providers",
        "audit",
        "operations",
        "holders",
        "acl",
        "replication",
        "ca_settings",
        "raft",
        "config",
        "internode",
        "keys",
        "state.views",
        "state.machine",
        "state.stored",
    ),
    "host": ("signer_process", "signer", "workload"),
    "common": (
        "settings",
        "former_sentences",
        "notes",
        "note_codes",
        "join_string",
        "joining_again",
        "file_remedies",
        "holder_names",
        "holder_times",
        "host_times",
        "pod_times",
        "command_output",
        "programs",
        "byte_locks",
        "file_marks",
        "files",
        "memory_file",
        "systems",
        "telemetry",
        "net",
        "backoff",
        "awaiting",
        "long_work",
        "lane",
        "workers",
        "environment",
        "key_types",
        "problems",
        "text",
        "file_types",
        "answers",
    ),
}
# Forbidden although they go downwards: (importer, imported).
FORBIDDEN = {
    **{
        (f"server.{room}", settings): "a server's own settings never decide what is replicated"
        for room in ("state", "replication", "ca_settings")
        for settings in ("server.config", "common.settings")
    },
    ("pki", "common.settings"): "certificates are made from arguments",
    ("client", "common.settings"): "a service uses the client without a settings file",
    ("server.authority", "server.providers.builtin"): "the authority asks what a provider can do, not its name",
    ("server.authority", "server.providers.vault"): "the authority asks what a provider can do, not its name",
    ("server.authority", "server.providers.pkcs11"): "the authority asks what a provider can do, not its name",
}
# All that the machine may load beside ``state.stored``. A change of one of them can change what ``apply`` computes.
MACHINE_MAY_LOAD = {"caserver.pki.dns_names", "caserver.pki.jwt_key", "caserver.pki.key_marks", "caserver.pki.serials"}
OWNERS = {
    "pysyncobj": {"caserver.server.raft.engine", "caserver.server.raft.seam", "caserver.server.raft.storage.journal"},
    "hvac": {"caserver.server.providers.vault.connection"},
    "grpclib": {"caserver.host.workload.grpc_server", "caserver.client.workload_api"},
    "h2": {"caserver.host.workload.grpc_server"},
    "google.protobuf": {"caserver.client.spiffe_messages"},
    "msgpack": {"caserver.server.imports.consul.records"},
    "pkcs11": {"caserver.server.providers.pkcs11.module"},
    "jwt": {"caserver.pki.jws"},
}
CONTEXT_MAKERS = {"SSLContext", "create_default_context", "_create_unverified_context"}
AMBIENT_OWNERS = {
    "caserver.cli.printers.colour",  # its random word never appears in the output
    "caserver.cli.frame.waiting",  # commands take its function as an argument, so tests pass their own
    "caserver.client.client",  # small commands must not load the environment
    "caserver.client.peer_wait",
    "caserver.client.condition",
    "caserver.client.connect_errors",  # shows the day of the clock that OpenSSL reads
    "caserver.client.tunnel",  # opens real sockets, which the simulator replaces
    "caserver.client.runtime",  # services without an event loop use it
    "caserver.client.workload_api",
    "caserver.common.environment",
    "caserver.common.workers",
    "caserver.server.providers.pkcs11.module",  # a process of its own, which must end while a call hangs
    "caserver.server.raft.seam",
    "caserver.server.raft.thread",
}
AMBIENT_MODULES = {"time", "random", "secrets", "threading", "concurrent.futures", "multiprocessing"}
AMBIENT_ATTRIBUTES = {
    "os": {"urandom", "getrandom"},
    "uuid": {"uuid1", "uuid4"},
    "datetime": {"now", "utcnow", "today"},
    "date": {"today"},
    "asyncio": {"to_thread"},
}
AMBIENT_METHODS = {"run_in_executor"}


def ambient_uses(nodes: Sequence[ast.AST]) -> Iterator[str]:
    """Yield uses of the clock, randomness and threads that are not passed in as arguments."""
    for name in imports(nodes):
        head, _, last = name.rpartition(".")
        if any(within(name, module) for module in AMBIENT_MODULES) or last in AMBIENT_ATTRIBUTES.get(head, set()):
            yield f"import {name}"
    for node in nodes:
        if not isinstance(node, ast.Attribute):
            continue
        owner = dotted(node.value).rpartition(".")[2]
        if node.attr in AMBIENT_ATTRIBUTES.get(owner, set()) or node.attr in AMBIENT_METHODS:
            yield f"{owner}.{node.attr} (line {node.lineno})"


def makes_context(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and dotted(node.func).rpartition(".")[2] in CONTEXT_MAKERS


def decisions(function: ast.AST) -> int:
    """Count the ways through a function. Unlike the linter, count those within expressions, too."""
    branches = (ast.If, ast.IfExp, ast.For, ast.AsyncFor, ast.While, ast.ExceptHandler, ast.match_case)
    count = 1
    for node in ast.walk(function):
        if isinstance(node, branches):
            count += 1
        elif isinstance(node, ast.BoolOp):
            count += len(node.values) - 1
        elif isinstance(node, ast.comprehension):
            count += 1 + len(node.ifs)
    return count


@dataclass(frozen=True, slots=True)
class Module:
    """Facts about one source file. Its syntax tree is not kept, because a hundred trees slow down every test."""

    name: str
    path: Path
    imports: tuple[str, ...]
    ambient: tuple[str, ...]
    makes_contexts: bool
    dense: tuple[str, ...]  # names of the functions with too many decisions


def read_module(path: Path) -> Module:
    parts = path.relative_to(ROOT).with_suffix("").parts
    tree = ast.parse(path.read_text(), filename=str(path))
    nodes = tuple(ast.walk(tree))
    return Module(
        name=".".join(parts[:-1] if parts[-1] == "__init__" else parts),
        path=path,
        imports=tuple(imports(nodes)),
        ambient=tuple(ambient_uses(nodes)),
        makes_contexts=any(makes_context(node) for node in nodes),
        dense=tuple(
            node.name
            for node in nodes
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and decisions(node) > DECISIONS_MAX
        ),
    )


@cache
def modules() -> tuple[Module, ...]:
    """Read the package on first use: every worker imports this file, but only one runs it."""
    return tuple(read_module(path) for path in sorted(PACKAGE.rglob("*.py")))


@cache
def module_names() -> set[str]:
    return {module.name for module in modules()}


def imported_modules(module: Module) -> set[str]:
    """Return the modules of caserver that ``module`` imports, also by ``from package import module``."""
    found = set()
    for name in module.imports:
        if not within(name, "caserver"):
            continue
        owner = name if name in module_names() else name.rpartition(".")[0]
        found.add(owner)
    return found - {module.name}


def wing(name: str) -> str:
    return name.split(".")[1]


def floor(name: str) -> int | None:
    """Return the place of a module's room in its wing, from the top; None if it has no room."""
    rooms = enumerate(ROOMS.get(wing(name), ()))
    return next((place for place, room in rooms if within(name, f"caserver.{wing(name)}.{room}")), None)


def layer_fault(importer: str, imported: str) -> str | None:
    """Return the reason why this import is forbidden, or None."""
    for (above, below), reason in FORBIDDEN.items():
        if within(importer, f"caserver.{above}") and within(imported, f"caserver.{below}"):
            return f"{importer} imports {imported}: {reason}"
    if wing(importer) != wing(imported):
        is_allowed = wing(imported) in {*WINGS[wing(importer)], "commands", "errors", "remedies"}
    else:
        is_entry = importer == "caserver.cli"  # ``main`` stands above the rooms
        is_allowed = is_entry or wing(importer) not in ROOMS or floor(importer) <= floor(imported)
    return None if is_allowed else f"{importer} imports {imported}"


def test_every_module_has_a_wing_and_a_room() -> None:
    files = [module.name for module in modules() if module.path.name != "__init__.py"]
    rooms = {(wing(name), floor(name)) for name in files if wing(name) in ROOMS}

    assert {wing(name) for name in files} == set(WINGS)
    assert rooms == {(name, place) for name in ROOMS for place in range(len(ROOMS[name]))}


def test_only_present_paths_are_imported() -> None:
    assert not {imported for module in modules() for imported in imported_modules(module)} - module_names()


def test_the_machine_loads_no_parser_clock_or_keyring() -> None:
    """Servers of different releases must compute the same state, at any time and with any version of a library."""
    machine = sorted(name for name in module_names() if within(name, "caserver.server.state.machine"))
    code = f"import sys, {', '.join(machine)}; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", code], text=True).split())
    own = {module.name for module in modules() if module.name in loaded and module.path.name != "__init__.py"}

    assert not {name for name in loaded if within(name, "cryptography") or within(name, "ssl")}
    assert {name for name in own if not re.match(r"caserver\.server\.state\.(machine|stored)\.", name)} == {
        *MACHINE_MAY_LOAD,
        "caserver.errors",
        "caserver.remedies",
        "caserver.former",
    }
    assert not own & AMBIENT_OWNERS


def test_imports_go_downwards() -> None:
    faults = [
        fault
        for module in modules()
        if module.name != "caserver"
        for imported in sorted(imported_modules(module))
        if (fault := layer_fault(module.name, imported))
    ]

    assert not faults


def test_no_import_cycle() -> None:
    graph = {module.name: imported_modules(module) for module in modules()}

    try:
        TopologicalSorter(graph).prepare()
    except CycleError as cycle:
        pytest.fail(f"import cycle: {' -> '.join(reversed(cycle.args[1]))}")


def test_no_import_cycle_between_the_folders_of_a_room() -> None:
    """Files beside the folders may use them and be used by them; the folders themselves have an order."""
    folders = {module.name: ".".join(module.path.relative_to(PACKAGE).parent.parts) for module in modules()}
    graph: dict[str, set[str]] = {}
    for module in modules():
        folder = folders[module.name]
        if folder.count(".") >= (2 if folder.startswith("server") else 1):
            used = {folders[name] for name in imported_modules(module)} - {folder}
            graph.setdefault(folder, set()).update(used)

    assert "server.api.handlers" in graph["server.api.routes"]
    TopologicalSorter(graph).prepare()


@pytest.mark.parametrize("dependency", OWNERS)
def test_only_its_owners_import_a_dependency(dependency: str) -> None:
    users = {module.name for module in modules() if any(within(name, dependency) for name in module.imports)}

    assert users <= OWNERS[dependency]


def test_no_client_can_request_a_leaf_for_a_key_without_proof() -> None:
    users = {module.name for module in modules() if "caserver.server.operations.ca.SignForClients" in module.imports}

    assert not {name for name in users if within(name, "caserver.server.api")}
    assert "caserver.server.node.leaf_requests" in users


def test_former_formats_have_few_entry_points() -> None:
    users = {
        module.name
        for module in modules()
        if any(within(name, "caserver.server.imports.first_release") for name in module.imports)
    }

    assert {name for name in users if "first_release" not in name} == {
        "caserver.cli.storage.migrate",
        "caserver.cli.storage.recover",
        "caserver.server.node.snapshot_state",
    }


def test_tls_contexts_are_made_in_one_place() -> None:
    assert {module.name for module in modules() if module.makes_contexts} == {"caserver.pki.tls"}


def test_clock_randomness_and_threads_are_passed_in() -> None:
    uses = {module.name: module.ambient for module in modules() if module.ambient}

    assert set(uses) == AMBIENT_OWNERS, uses


def test_no_closed_path_counts_as_missing() -> None:
    """``pathlib`` answers False for every error. Use ``caserver.common.file_types``, or ``os.path`` where that is meant."""
    asks_pathlib = re.compile(r"\.(exists|is_file|is_dir)\(\)|Path\.(exists|is_file|is_dir)")

    assert [path.name for path in PACKAGE.rglob("*.py") if asks_pathlib.search(path.read_text())] == []


def test_files_are_short_and_well_named() -> None:
    paths = [path for folder in ("caserver", "tests", "scripts") for path in (ROOT / folder).rglob("*.py")]
    lengths = {str(path.relative_to(ROOT)): len(path.read_bytes().splitlines()) for path in paths}

    assert len(lengths) > len(modules())
    assert not {name: lines for name, lines in lengths.items() if lines > LINES_MAX}
    assert not [name for name in lengths if Path(name).stem in BANNED_NAMES]


def test_no_function_is_dense() -> None:
    assert decisions(ast.parse("[a if b else c for a in d if e and f]")) == 5
    assert {module.name: module.dense for module in modules() if module.dense} == {}


def test_packages_export_few_names() -> None:
    exports = {
        module.name: len({name for name in module.imports if within(name, "caserver")})
        for module in modules()
        if module.path.name == "__init__.py"
    }

    assert {name: count for name, count in exports.items() if count > EXPORTS_MAX and name != "caserver.cli"} == {}


@pytest.mark.parametrize(
    ("importer", "imported"),
    [
        ("caserver.server.state.machine.apply", "caserver.server.authority.rotation.plan"),  # upwards
        ("caserver.common.environment", "caserver.common.backoff"),  # upwards between two files
        ("caserver.cli.ca.revoke", "caserver.cli.released.revoke"),  # only the dispatcher chooses a spelling
        ("caserver.server.state.machine.apply", "caserver.server.state.views.links"),
        ("caserver.server.api.call", "caserver.client.client"),  # between wings
        ("caserver.server.api.call", "caserver.host.workload.files"),
        ("caserver.host.signer.roots", "caserver.server.state.stored.model"),
        ("caserver.server.replication.levels", "caserver.server.config.agent_config"),  # forbidden though downwards
    ],
)
def test_a_forbidden_import_is_found(importer: str, imported: str) -> None:
    assert layer_fault(importer, imported)


@pytest.mark.parametrize(
    "source",
    [
        "import time",
        "from random import random",
        "import os\nos.urandom(8)",
        "from os import urandom",
        "import datetime\ndatetime.datetime.now()",
        "from datetime import datetime\ndatetime.utcnow()",
        "import uuid\nuuid.uuid4()",
        "import asyncio\nasyncio.to_thread(print)",
        "loop.run_in_executor(None, print)",
        "from concurrent.futures import ThreadPoolExecutor",
    ],
)
def test_a_use_of_clock_randomness_or_threads_is_found(source: str) -> None:
    assert list(ambient_uses(tuple(ast.walk(ast.parse(source)))))
