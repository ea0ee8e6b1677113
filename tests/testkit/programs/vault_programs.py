"""Mark for tests whose result can depend on the program that serves Vault's API."""

import pytest

IN_A_CLUSTER = ("at_active", "at_standby", "behind_haproxy")  # further values of ``vault_server``, for slow tests

both_programs = pytest.mark.parametrize(
    "vault_server", ["openbao", pytest.param("hashicorp", marks=pytest.mark.story)], indirect=True
)
