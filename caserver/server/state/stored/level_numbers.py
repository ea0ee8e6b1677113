"""The cluster levels, and the first level of each feature that ``apply`` knows.

A level fixes the bytes of commands, states and messages, and the behaviour of ``apply``. A release knows every level up to
its highest one, and works at the level of its cluster. So servers of two releases can run together.
"""

from __future__ import annotations

FIRST_LEVEL = 1
HIGHEST_LEVEL = 5  # that this release knows

REMOVALS_LEVEL = 2  # the state remembers removed roots and hosts
HOST_KEYS_LEVEL = 3  # it also remembers the keys of deleted hosts
NAMES_LEVEL = 3  # hosts have names
GRANTS_LEVEL = 3
FEDERATION_LEVEL = 3
JWT_LEVEL = 3
HOLDERS_LEVEL = 4  # the ledger names the sender of each CSR
INHERITANCE_LEVEL = 4  # a restore records which keys another cluster may need
MLDSA_LEVEL = 4
MACHINES_LEVEL = 4  # machines join with a JWT, and the state bars machines and subjects
CAS_LEVEL = 5  # the leader checks that the object of a write has not changed since it was read
CODES_LEVEL = 5  # answers between servers have codes beside their sentences
NAME_BARS_LEVEL = 5  # the state bars the names that hosts have lost
PRESENCE_LEVEL = 5  # the leader finishes a revocation, and the host of an ephemeral machine ends by itself
