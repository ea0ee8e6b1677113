"""Reads and opens CA configurations with the formats of all providers, as a server without an environment does."""

from caserver.common.environment import InlineWorkers, SystemClock, SystemEntropy
from caserver.server.ca_settings import configuration
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.providers.registry import config_formats
from caserver.server.providers.vault.factory import VaultFactory

FORMATS = config_formats({}, None)


def _formats(local):
    if local is None:
        return FORMATS
    return {
        **FORMATS,
        "vault": VaultFactory(local, clock=SystemClock(), entropy=SystemEntropy(), workers=InlineWorkers()),
    }


def parse_initial(provider, ca_config, *, local=None):
    return configuration.parse_initial(provider, ca_config, _formats(local))


def parse_update(body, *, local=None, **options):
    return configuration.parse_update(body, _formats(local), **options)


def open_stored(stored, keyring):
    return configuration.open_stored(stored, ConfigurationSeals(keyring), FORMATS)
