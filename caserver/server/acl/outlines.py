"""Outlines: the parts of a text that a comparison fixes, with ``*`` for any text. Pure functions.

The pattern ``^repo:(a|b)/`` has the outlines ``repo:a/*`` and ``repo:b/*``. An outline may fit more texts than its pattern,
but never fewer. RE2 does not show its syntax tree, so this module reads literals, groups and anchors, and takes the rest for ``*``.
"""

from __future__ import annotations

import re

_OUTLINES_MAX = 128  # of one alternative; each group can multiply them
_ANY = frozenset("*")
_EMPTY = frozenset({""})
_ANCHORS = {"^": "^", r"\A": "^", "$": "$", r"\z": "$"}
# Quoted text, anchors that match at each line, and a repetition that skips flags to reach its operand.
_UNREAD = re.compile(r"\\Q|\(\?[a-zA-Z]*m|\(\?[a-zA-Z-]*\)[*+?{]")
_PIECE = re.compile(
    r"""(?P<flags>\(\?[a-zA-Z-]*\))
    |(?P<open>\((?:\?[a-zA-Z-]*:|\?P?<[^>]*>)?)
    |(?P<bar>\|)
    |(?P<atom>\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]])*\]|\\[pPx]\{[^}]*\}|\\[pP].|\\x..|\\[0-7]+|\\.|.)
     (?P<repeat>(?:[*+?]|\{[0-9,]+\})*)""",
    re.VERBOSE | re.DOTALL,
)


def outline_of_text(text: str) -> str:
    """Return the outline of exactly one text. Characters that would be taken for marks become ``_``."""
    return re.sub(r"[*^$]", "_", text)


def outlines_of_pattern(pattern: str) -> frozenset[str]:
    """Return outlines of all texts in which a valid RE2 pattern finds a match, apart from their case."""
    if _UNREAD.search(pattern):
        return _ANY
    groups = [[_EMPTY]]  # the alternatives of each open group
    for piece in _PIECE.finditer(pattern):
        if piece["open"]:
            groups.append([_EMPTY])
        elif piece["bar"]:
            groups[-1].append(_EMPTY)
        elif atom := piece["atom"]:
            ends_group = atom == ")" and len(groups) > 1
            tails = frozenset().union(*groups.pop()) if ends_group else _of_atom(atom)
            groups[-1][-1] = _joined(groups[-1][-1], tails, piece["repeat"])
    return frozenset(_without_anchors(outline) for alternative in groups[0] for outline in alternative)


def _of_atom(atom: str) -> frozenset[str]:
    if atom in _ANCHORS:
        return frozenset(_ANCHORS[atom])
    if re.fullmatch(r"[^.]|\\[^a-zA-Z0-9]", atom):
        return frozenset(outline_of_text(atom[-1]))
    return frozenset(atom[1:-1]) if re.fullmatch(r"\[[\w./:@]{1,3}\]", atom) else _ANY


def _joined(heads: frozenset[str], tails: frozenset[str], repeat: str) -> frozenset[str]:
    if repeat == "?":
        tails |= _EMPTY
    elif repeat in {"*", "+"}:
        tails = frozenset(f"{tail}*" for tail in tails).union(_EMPTY if repeat == "*" and tails != _ANY else ())
    elif repeat:
        tails = _ANY
    if len(heads) * len(tails) > _OUTLINES_MAX:
        tails = _ANY
    return frozenset(head + tail for head in heads for tail in tails)


def _without_anchors(outline: str) -> str:
    outline = outline.lstrip("^") if outline.startswith("^") else f"*{outline}"
    outline = outline.rstrip("$") if outline.endswith("$") else f"{outline}*"
    return re.sub(r"[*^$]+", "*", outline)
