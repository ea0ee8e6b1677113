"""Lists the software of others in a release, with the licence notices that it has brought along.

The build fails if Python, a wheel or a shared library has no notice. Some wheels have none for code that is compiled into
them: the Rust crates in cryptography, and Abseil and pybind11 in google-re2. For such code, the list only names the licence
and known authors.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from importlib import metadata
from pathlib import Path
from typing import Any

from scripts.packager.tools import BuildFailed

BUNDLED = "BUNDLED.txt"
NOTICES = "NOTICES.txt"
_NOTICE = re.compile(r"licen[cs]e|copying|copyright|notice|authors", re.IGNORECASE)
_LIBRARY = re.compile(r"(?:lib)?(.+?)(?:-[0-9a-f]{8}|[.-]\d+)*\.so[.\d]*")
# Libraries that are compiled into wheels without a record there: how to recognize each, and its licence.
_LINKED = {
    "openssl": (rb"\0OpenSSL (\d+\.\d+\.\d+) \d+ \w{3} \d{4}\0", "Apache-2.0"),
    "libffi": (rb"\0ffi_call_go\0()", "MIT"),
    "abseil": (rb"N4absl\d+lts_(\d{8})", "Apache-2.0"),
    "pybind11": (rb"__pybind11_internals_v()", "BSD-3-Clause"),
}
_BUNDLED_HEAD = f"""\
This release of caserver contains the following software. The updates of your system do not reach it: a security update
of any of them needs a new package of caserver. Their licences are in {NOTICES}.

"""
_NOTICES_HEAD = """\
caserver itself has no licence and no copyright notice, and this file grants no rights to it.

This release also contains the following software of other projects. Each has its own licence. The notices are copied
from the packages of conda-forge and the wheels of PyPI from which the release was built.
"""


@dataclass(frozen=True, slots=True)
class Component:
    """A program or library of another project. ``notices`` are pairs of file name and text."""

    name: str
    version: str
    licence: str
    source: str
    notices: tuple[tuple[str, str], ...] = ()
    is_compiled_in: bool = False  # into a wheel, which may name only its licence
    authors: str = ""


def read(files: Iterable[Path], top: Path) -> tuple[tuple[str, str], ...]:
    """Return the notices in these files below ``top``, without empty ones."""
    texts = ((each, each.read_text(encoding="utf-8", errors="replace")) for each in sorted(files) if each.is_file())
    return tuple((str(file.relative_to(top)), text) for file, text in texts if text.strip())


def of_wheels(directory: Path) -> Iterator[Component]:
    """Yield the Python packages in a directory, and the libraries inside them."""
    for each in metadata.distributions(path=[str(directory)]):
        if each.name == "caserver":
            continue
        files = [directory / file for file in each.files or ()]
        candidates = (file for file in files if file.suffix not in (".py", ".pyi", ".pyc", ".so"))
        notices = read((file for file in candidates if _NOTICE.search(str(file.relative_to(directory)))), directory)
        yield Component(each.name, each.version, _licence(each), "wheel", notices)
        source = f"part of {each.name}"
        inside = (*_recorded(files, source), *_linked(files, source), *_shared(files, source, notices))
        # An entry of the bill of materials may lack the licence that we know.
        yield from {(one.name, one.version): one for one in sorted(inside, key=lambda one: bool(one.licence))}.values()


def _licence(wheel: metadata.Distribution) -> str:
    found = wheel.metadata
    classified = [one.rpartition(" :: ")[2] for one in found.get_all("Classifier", []) if one.startswith("License")]
    named = [*found.get_all("License-Expression", []), *classified, *found.get_all("License", []), "see its notices"]
    return str(next(filter(None, named)).splitlines()[0])


def _recorded(files: Iterable[Path], source: str) -> Iterator[Component]:
    """Read the bills of materials of a wheel (PEP 770, CycloneDX)."""
    for file in files:
        if file.parent.name == "sboms" and file.suffix == ".json":
            for each in json.loads(file.read_bytes()).get("components", ()):
                if each.get("scope") != "excluded":  # a tool of the build
                    licence = " AND ".join(filter(None, map(_expression, each.get("licenses", ()))))
                    found = Component(each["name"], each.get("version", "unknown"), licence, source)
                    yield replace(found, is_compiled_in=True, authors=each.get("author", ""))


def _expression(entry: Mapping[str, Any]) -> str:
    licence = entry.get("license", {})
    return str(entry.get("expression") or licence.get("id") or licence.get("name", ""))


def _linked(files: Iterable[Path], source: str) -> Iterator[Component]:
    for content in (file.read_bytes() for file in files if file.suffix == ".so"):
        for name, (pattern, licence) in _LINKED.items():
            for version in set(re.findall(pattern, content)):
                yield Component(name, version.decode() or "unknown", licence, source, is_compiled_in=True)


def _shared(files: Iterable[Path], source: str, notices: Iterable[tuple[str, str]]) -> Iterator[Component]:
    """Yield each shared library that is no module of Python, with those notices of its wheel that name it."""
    for file in files:
        if (found := _LIBRARY.fullmatch(file.name)) and (file.name.startswith("lib") or file.parent.suffix == ".libs"):
            word = re.compile(rf"(?<![a-z])(lib)?{re.escape(found[1])}(?![a-z])", re.IGNORECASE)
            own = tuple(each for each in notices if word.search("\n".join(each)))
            yield Component(file.name, "unknown", "see its notices", source, own)


def write(release: Path, components: Iterable[Component]) -> None:
    """Write the list and the notices into a release; BuildFailed if a component has no notice."""
    found = sorted(set(components), key=lambda each: (each.name.lower(), each.source, each.version))
    # A wheel has no notice for its OpenSSL or libffi, but the copy that comes with Python has.
    known = {(each.name, each.licence): each.notices for each in found if each.source == "conda-forge"}
    found = [
        each if each.notices else replace(each, notices=known.get((each.name, each.licence), ())) for each in found
    ]
    if lacking := [each for each in found if not (each.notices or (each.is_compiled_in and each.licence))]:
        names = ", ".join(f"{each.name} {each.version} ({each.source})" for each in lacking)
        raise BuildFailed(f"no licence notice was found for {names}; lock a version that has one")
    rows = (f"{each.name:30} {each.version:14} {each.source:28} {each.licence}\n" for each in found)
    (release / BUNDLED).write_text(_BUNDLED_HEAD + "".join(rows), encoding="utf-8")
    (release / NOTICES).write_text(_NOTICES_HEAD + "".join(map(_section, found)), encoding="utf-8")


def _section(component: Component) -> str:
    lines = [
        "",
        "=" * 79,
        f"{component.name} {component.version} ({component.source})",
        f"Licence: {component.licence}",
    ]
    if component.authors:
        lines.append(f"Authors: {component.authors}")
    for name, text in component.notices:
        lines += ["", f"--- {name}", "", text.rstrip()]
    if not component.notices:
        lines.append("The wheel has no separate notice for this part.")
    return "\n".join(lines) + "\n"
