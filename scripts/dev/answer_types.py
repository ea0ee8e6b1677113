"""Derive the types that commands use from the server's routes and documents. ``scripts/manual`` writes the files.

Commands cannot import the documents themselves: loading msgspec and the server would slow down every start.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import NODEFAULT, inspect

from caserver.server.api.route import Route
from caserver.server.api.routes.table import ROUTES

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = "caserver.common.answers"
FOLDER = ROOT.joinpath(*PACKAGE.split("."))
ENDPOINTS = ROOT / "caserver" / "cli" / "calls" / "routes.py"
_MARK = "``scripts/manual`` writes this file; do not edit it."
_PLAIN: dict[type[inspect.Type], str] = {
    inspect.AnyType: "object",
    inspect.BoolType: "bool",
    inspect.BytesType: "str",
    inspect.DateTimeType: "str",
    inspect.FloatType: "float",
    inspect.IntType: "int",
    inspect.NoneType: "None",
    inspect.RawType: "dict[str, object]",
    inspect.StrType: "str",
}


def sources() -> dict[Path, str]:
    """Return the text of each generated file."""
    answers = _documents(kind for route in ROUTES for kind in _alternatives(route.answer))
    bodies = _documents(kind for route in ROUTES for kind in _alternatives(route.takes))
    modules = defaultdict(list)
    for document in sorted((answers | bodies).values(), key=lambda document: document.cls.__name__):
        members = _members(document, is_answer=document.cls in answers, is_body=document.cls in bodies)
        modules[_module(document)].append(_class(document, members))
    texts = {
        FOLDER / f"{name}.py": _file(f"Types of the documents in ``{name}``.", modules.keys() - {name}, classes)
        for name, classes in modules.items()
    }
    texts[ENDPOINTS] = _file("Each route of the HTTP API, with its types.", modules, map(_endpoint, ROUTES))
    return {path: _tidied(path, text) for path, text in texts.items()}


def outdated() -> dict[Path, str | None]:
    """Return the new text of each file that differs from the declarations; None for a file that must go."""
    current = sources()
    needless = set(FOLDER.glob("*.py")) - {FOLDER / "__init__.py", *current}
    changed = {path: text for path, text in current.items() if not path.exists() or path.read_text() != text}
    return {**dict.fromkeys(needless), **changed}


def _alternatives(declared: object) -> tuple[inspect.Type, ...]:
    if declared is None:
        return ()
    return inspect.multi_type_info(declared if isinstance(declared, tuple) else [declared])


def _documents(kinds: Iterable[inspect.Type]) -> dict[type, inspect.StructType]:
    """Return the documents in ``kinds``, at any depth."""
    found: dict[type, inspect.StructType] = {}
    pending = list(kinds)
    while pending:
        kind = pending.pop()
        if not isinstance(kind, inspect.StructType):
            pending.extend(_parts(kind))
        elif kind.cls not in found:
            found[kind.cls] = kind
            pending.extend(field.type for field in kind.fields)
    return found


def _parts(kind: inspect.Type) -> tuple[inspect.Type, ...]:
    match kind:
        case inspect.Metadata(type=part) | inspect.CollectionType(item_type=part) | inspect.DictType(value_type=part):
            return (part,)
        case inspect.UnionType(types=parts) | inspect.TupleType(item_types=parts):
            return parts
    return ()


def _module(document: inspect.StructType) -> str:
    return document.cls.__module__.removesuffix(".handler").rpartition(".")[2]


def _annotation(kind: inspect.Type, module: str = "", array: str = "list") -> str:
    """Return the type that ``json.loads`` gives a value of ``kind``, as ``module`` writes it."""
    parts = " | ".join(dict.fromkeys(_annotation(part, module, array) for part in _parts(kind)))
    match kind:
        case inspect.StructType():
            return f"{_module(kind)}.{kind.cls.__name__}".removeprefix(f"{module}.")
        case inspect.CollectionType() | inspect.TupleType():
            return f"{array}[{parts}]"
        case inspect.DictType():
            return f"dict[str, {parts}]"
        case inspect.LiteralType():
            return f"Literal{list(kind.values)}"
        case inspect.EnumType():  # a later release may add values
            return type(next(iter(kind.cls)).value).__name__
    return parts or _PLAIN[type(kind)]


def _class(document: inspect.StructType, members: Iterable[str]) -> str:
    summary = (document.cls.__doc__ or "JSON object.").partition("\n")[0]
    lines = "".join(f"    {member}\n" for member in members)
    return f'class {document.cls.__name__}(TypedDict):\n    """{summary}"""\n\n{lines}'


def _members(document: inspect.StructType, *, is_answer: bool, is_body: bool) -> Iterator[str]:
    has_defaults = not is_body and not document.cls.__struct_config__.omit_defaults
    for field in document.fields:
        annotation = _annotation(field.type, _module(document), "list" if is_answer else "Sequence")
        may_be_unset = field.default is NODEFAULT and field.default_factory is NODEFAULT
        if field.required or (has_defaults and not may_be_unset):
            yield f"{field.encode_name}: {annotation}"
        elif not is_answer:  # in a request, null counts as absent
            yield f"{field.encode_name}: NotRequired[{annotation.removesuffix(' | None')} | None]"
        elif field.default is None:  # left out instead of null
            yield f"{field.encode_name}: NotRequired[{annotation.removesuffix(' | None')}]"
        else:
            yield f"{field.encode_name}: NotRequired[{annotation}]"


def _endpoint(route: Route) -> str:
    path = route.template.removeprefix("/v1").replace("/connect/ca/", "/ca/").replace("{", "by_")
    name = "_".join(re.findall(r"[A-Z0-9]+", f"{route.method} {path}".upper()))
    answer = " | ".join(map(_annotation, _alternatives(route.answer))) or "None"
    body = " | ".join(map(_annotation, _alternatives(route.takes))) or "Never"
    return f'{name}: Endpoint[{answer}, {body}] = Endpoint("{route.method}", "{route.path}")'


def _file(summary: str, modules: Iterable[str], definitions: Iterable[str]) -> str:
    """Return a module with all imports that it may need."""
    head = (
        f'"""{summary} {_MARK}"""',
        "from __future__ import annotations",
        "from collections.abc import Sequence",
        "from typing import TYPE_CHECKING, Literal, Never, NotRequired, TypedDict",
        "from caserver.cli.calls.endpoint import Endpoint",
        f"if TYPE_CHECKING:\n    from {PACKAGE} import {', '.join(sorted(modules))}\n",
    )
    return "\n".join((*head, *definitions))


def _tidied(path: Path, text: str) -> str:
    """Return a module formatted, and without its unused imports."""
    ruff = Path(sys.executable).with_name("ruff")
    for arguments in (
        ("check", "--fix-only", "--select=F401,I,TC005"),
        ("format", "--config=format.skip-magic-trailing-comma=true"),
    ):
        command = [str(ruff), *arguments, "--quiet", f"--stdin-filename={path}"]
        text = subprocess.check_output(command, input=text, text=True, cwd=ROOT)
    return text
