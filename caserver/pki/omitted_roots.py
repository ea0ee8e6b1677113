"""How a server names the roots that its SPIFFE bundle leaves out. It loads no library, so commands can use it."""

from __future__ import annotations

from collections.abc import Iterable

from caserver.common.problems import Advice
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few

HEADER = "X-Caserver-Omitted-Roots"  # their IDs, with commas between them


def omission(root_ids: Iterable[str]) -> str:
    """Return the warning about these roots, with its remedy after a semicolon."""
    return omission_advice(root_ids).text


def omission_advice(root_ids: Iterable[str]) -> Advice:
    """Return the parts of that warning."""
    names = first_few([each[:ROOT_ID_SHOWN] for each in root_ids])
    return Advice(
        f"the SPIFFE bundle has no form for a P-224 root, so it omits {names}", "use a root with PrivateKeyBits=256"
    )
