"""The files with the roots of a service's partners, one for each trust domain."""

from __future__ import annotations

from pathlib import Path

from caserver.pki.spiffe import foreign_domain_problem

FEDERATED = "federated"  # in the directory of a service; it has TRUST-DOMAIN.pem for each partner
_FILES_MAX = 256  # that are read; more than a cluster has partners

# The content of a file whose partner is gone. With a missing or empty file, a program would fail to reload, and go on trusting
# the partner. Nobody has the private key: x of the public one is the SHA-256 of "nobody".
NO_ROOT = """\
-----BEGIN CERTIFICATE-----
MIIBUTCB+aADAgECAgEBMAoGCCqGSM49BAMCMCYxJDAiBgNVBAMMG3RoaXMgcGFy
dG5lciBpcyBub3QgdHJ1c3RlZDAgFw0wMDAxMDEwMDAwMDBaGA85OTk5MTIzMTIz
NTk1OVowJjEkMCIGA1UEAwwbdGhpcyBwYXJ0bmVyIGlzIG5vdCB0cnVzdGVkMFkw
EwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEY4KzzIgUErd7/K7tAmABwA2eMCXmbCD2
5+kvB5hRRioxxN0h3R5+VDzje6v6tMl19CQg+IrAOws4aBO+7JmZqKMWMBQwEgYD
VR0TAQH/BAgwBgEB/wIBADAKBggqhkjOPQQDAgNHADBEAiBSW3j4CXmcM3mW5Lb5
5DINEvfg1YYtTpgfauUe8XWptQIgEossp7ClBa3OSjn3ZqT5FMgF0X/Q4qAQVsoo
XfvxBic=
-----END CERTIFICATE-----
"""


def foreign_files(directory: Path) -> dict[str, Path]:
    """Return the files with the roots of partners, sorted by trust domain; OSError if they cannot be listed."""
    try:
        paths = [each for each in (directory / FEDERATED).iterdir() if each.suffix == ".pem"]
    except FileNotFoundError, NotADirectoryError:
        return {}
    return dict(sorted((each.stem, each) for each in paths if not foreign_domain_problem(each.stem))[:_FILES_MAX])
