"""The flags by which an operator lets a change to ML-DSA go on in spite of its trial."""

from __future__ import annotations

from caserver.cli.flags import Flag, Kind, Parsed, Takes

_REFUSAL = Flag(
    "allow-refusal",
    "Change to ML-DSA although these services have refused the trial, and will break. Separate them with commas.",
    Takes.VALUES,
    "services",
    kind=Kind.TEXT,
)
_UNCHECKED = Flag(
    "allow-unchecked", "Change to ML-DSA although the trial could not check some services.", Takes.NOTHING
)
CONSENT = _REFUSAL, _UNCHECKED


def consent_query(parsed: Parsed) -> dict[str, str]:
    """Return the parameters for these flags. Write a comma within a name as %2C."""
    names = ",".join(parsed.texts(_REFUSAL.name))
    return ({_REFUSAL.name: names} if names else {}) | (
        {_UNCHECKED.name: "true"} if parsed.switch(_UNCHECKED.name) else {}
    )
