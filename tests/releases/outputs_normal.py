"""Replaces the values in an output that differ from run to run, or from release to release, by placeholders."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_PLACEHOLDERS = (
    (r"(?s)-----BEGIN ([A-Z ]+)-----.+?-----END \1-----", r"<\1>"),
    (r"\beyJ[\w-]+\.[\w-]+\.[\w-]+", "<jwt>"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<uuid>"),
    (r"\b[0-9a-f]{2}(:[0-9a-f]{2}){3,}\b", "<octets>"),
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z", "<rfc3339>"),
    (r"\d{4}-\d\d-\d\d", "<date>"),
    (r"\b\d\d:\d\d(:\d\d(\.\d+)?)?\b", "<time>"),
    (r"(?<=127\.0\.0\.1:)\d{5}", "<port>"),
    (r"\bpri-\w+", "pri-<random>"),
    (r"\b[0-9a-f]{8,}\b", "<hex>"),
    (r"[\w+/]{43}=|[\w-]{43,}", "<base64>"),
    (r"(?<![\d.])0\.\d+\.\d+(?!\.?\d)", "<release>"),
    (r"OpenSSL [\d.]+", "OpenSSL <version>"),
    (r"(?<=Label:        )\S+", "<machine>"),
    (r"\b\d+[ydhm] \d+[dhms]\b|\b\d+s(?= ago)", "<duration>"),
    (r"(?m)((?:[Cc]luster level|index:?|entry|write|^Level|^Index|^Size|<release>) +)\d+", r"\1<number>"),
    (r"\d+(?= bytes| kB|-<hex>)", "<number>"),
    # These lists may grow; interface.txt keeps their items.
    (r"(?ms)^(Usage: [^\n]+\n).+", r"\1<help>\n"),
    (r"(?<=known keys are )[\w, ]+", "<keys>"),
    # The speed of the machine decides which lines of progress appear.
    (r"(?m)^Waiting (for|up to) .+\n", ""),
)
_VARYING = re.compile(
    r"Index|(Level|\.level|\.level_max|\.port|\.Port|\.SerialNumber|\.Size|\.ChainBytes|\.Label|\.Checksum)$"
)  # paths of members


def normal_text(text: str, names: Mapping[str, str]) -> str:
    """``names`` has the placeholders of known values."""
    for value, name in names.items():
        text = text.replace(value, name)
    for pattern, placeholder in _PLACEHOLDERS:
        text = re.sub(pattern, placeholder, text)
    return text


def normal_lines(text: str, names: Mapping[str, str]) -> list[str]:
    """Return the lines of a text. The width of a duration varies, so a table with one loses its padding."""
    text = normal_text(text, names)
    return (re.sub(r"(?<=\S)  +", "  ", text) if "<duration>" in text else text).splitlines(keepends=True)


def normal_json(value: Any, names: Mapping[str, str], path: str = "") -> Any:
    """Return a document with placeholders. Of a member in ``_VARYING``, only the type stays."""
    if isinstance(value, dict):
        return {normal_text(key, names): normal_json(inner, names, f"{path}.{key}") for key, inner in value.items()}
    if isinstance(value, list):
        if path.endswith(".Waits"):  # the speed of the machine decides which timers still run
            return []
        return [normal_json(item, names, path) for item in value]
    if _VARYING.search(path):
        return type(value)()
    return normal_text(value, names) if isinstance(value, str) else value
