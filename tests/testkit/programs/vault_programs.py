"""Mark for tests whose result can depend on the program that serves Vault's API."""

import pytest

both_programs = pytest.mark.parametrize(
    "vault_server", ["openbao", pytest.param("hashicorp", marks=pytest.mark.program)], indirect=True
)
