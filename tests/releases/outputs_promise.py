"""Compares the output of a command with that of a release, by the promise in ``reference/releases.md``.

Exit codes, members of JSON, lines of data and results, and the first sentence of an error stay. Advice, progress and warnings
may change. The patterns here describe the recordings, so a new wording never changes them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import ndiff
from typing import Any

from tests.releases.outputs_shell import Output

_GROWING = (".Checks",)  # lists that may get further items
_REMARKS = re.compile(r"\.(Warning|Effect)(s|Codes)$|\.PodAdvice(Codes)?$")  # lists that may get and lose items
_NAMING = re.compile(r"(Name|Holder|Stolen|Issuer|Rules|Description|PEM|Certs?|CSR)(\[])?$")  # spaces, but no prose
_ONLY_DATA = re.compile(r"(<[A-Z ]+>\n|\S+\n)+")  # such as a certificate, a token or a join string
_WARNINGS = re.compile(r"(?m)^Warnings:\n(  .*\n)+")
_FREE_BEGINNINGS = (
    # Progress
    r"Done: |\d+\. ",
    # Warnings
    r"Warning: |The warnings above|For \d+ of the holders|A reload can|or that does not show",
    r"Programs that read roots|Otherwise they reject|A program that is cut off|Until then, |It has no live leaf",
    r"Running agents since",
    # Advice
    r" +(-> |caserver |\. )|Repair |After the repair|When these|To [a-z]|Then, |Start |It waits for your",
    r"(PartnerFile|CommandFailed|Delivered): ",  # the remedy below a table of holders
)
_FREE = re.compile("|".join(_FREE_BEGINNINGS))
_ADVICE_IN_A_LINE = re.compile(r"(  \(|[.;] [^.;]*|: )`?caserver [a-z].*")
_CHECK = re.compile(r"(OK|WARN|FAIL) +\S+")  # the rest of its line is a sentence for people
# These commands print their progress, warnings or advice on standard output, so lines may come and move.
_NARRATING = re.compile(
    r"(connect ca (revoke|rotate|undo|distrust|withdraw|doctor|deny)|operator review|apply|holders|init)\b"
)


def faults(recorded: Output, present: Output) -> list[str]:
    """Return the differences that break the promise."""
    found = [f"{key}: {recorded[key]} -> {present[key]}" for key in ("typed", "code") if recorded[key] != present[key]]
    found += _json_faults(recorded["json"], present["json"], "json")
    if _ONLY_DATA.fullmatch("".join(recorded["stdout"])):
        found += [f"stdout: {recorded['stdout']} -> {present['stdout']}"] * (recorded["stdout"] != present["stdout"])
    elif recorded["keeps_text"]:
        found += _line_faults(recorded, present)
    if recorded["code"] and not recorded["stdout"] and recorded["json"] is None:
        found += _error_faults(recorded, present)
    return found


def _line_faults(recorded: Output, present: Output) -> Iterator[str]:
    promised = _data_and_results(recorded["stdout"])
    if not _NARRATING.match(recorded["typed"]):
        lines = ndiff(promised, _data_and_results(present["stdout"]))
        yield from (f"stdout: {line}" for line in lines if line.startswith(("-", "+")))
        return
    left = [_without_prose(line) for line in present["stdout"]]
    for line in promised:
        if line in left:
            left.remove(line)
        else:
            yield f"stdout: - {line}"


def _data_and_results(stdout: list[str]) -> list[str]:
    lines = _WARNINGS.sub("", "".join(stdout)).splitlines()
    return [_without_prose(line) for line in lines if line and not _FREE.match(line)]


def _without_prose(line: str) -> str:
    check = _CHECK.match(line)
    return check[0] if check else _ADVICE_IN_A_LINE.sub("", line.rstrip("\n"))


def _error_faults(recorded: Output, present: Output) -> Iterator[str]:
    if present["stdout"] or not present["stderr"]:
        yield "the error must be on stderr, and stdout must stay empty"
        return
    error = next((line for line in recorded["stderr"] if not line.startswith(("Warning: ", "Waiting "))), "")
    sentence = re.split(r"[.;] |: caserver ", error)[0].rstrip(".)\n")
    if not any(line.startswith(sentence) for line in present["stderr"]):
        yield f"the error no longer begins with: {sentence}"


def _json_faults(recorded: Any, present: Any, path: str) -> Iterator[str]:
    """Each recorded member keeps its type and value, but a sentence may get other words."""
    if type(recorded) is not type(present):
        yield f"{path}: {recorded!r} -> {present!r}"
    elif isinstance(recorded, dict):
        for key, value in recorded.items():
            if key in present:
                yield from _json_faults(value, present[key], f"{path}.{key}")
            else:
                yield f"{path}.{key} is gone"
    elif isinstance(recorded, list):
        if not _REMARKS.search(path):
            yield from _list_faults(recorded, present, path)
    elif recorded != present:
        is_prose = isinstance(recorded, str) and " " in recorded and not _NAMING.search(path)
        if not (is_prose and present):
            yield f"{path}: {recorded!r} -> {present!r}"


def _list_faults(recorded: list[Any], present: list[Any], path: str) -> Iterator[str]:
    """Compare each item with the most similar one, because random IDs decide the order of many lists."""
    if len(present) < len(recorded) or (len(present) > len(recorded) and not path.endswith(_GROWING)):
        yield f"{path}: {recorded!r} -> {present!r}"
        return
    left = list(present)
    for item in recorded:
        candidates = [list(_json_faults(item, other, f"{path}[]")) for other in left]
        fewest = min(candidates, key=len)
        del left[candidates.index(fewest)]
        yield from fewest
