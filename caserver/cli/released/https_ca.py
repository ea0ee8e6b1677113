"""``operator keyring https-ca``. It does not warn when it replaces all CAs in a file."""

from __future__ import annotations

from dataclasses import replace

from caserver.cli.cluster.keyring import HTTPS_CA, https_ca

COMMANDS = (replace(HTTPS_CA, run=https_ca),)
