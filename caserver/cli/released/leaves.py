"""``connect ca leaf`` and ``sign`` advise on standard error, so that standard output has only the leaf."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from caserver.cli.ca.connect_ca import CERT, SIGN, get_leaf, sign
from caserver.cli.printers.output import complain

COMMANDS = (
    replace(CERT, run=partial(get_leaf, tell=complain)),
    replace(SIGN, run=partial(sign, tell=complain)),
)
