"""``connect ca leaf`` and ``sign`` print the leaf without advice."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from caserver.cli.ca.connect_ca import CERT, SIGN, get_leaf, print_leaf, sign

COMMANDS = (
    replace(CERT, run=partial(get_leaf, printer=print_leaf)),
    replace(SIGN, run=partial(sign, printer=print_leaf)),
)
