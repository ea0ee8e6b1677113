"""Where a service finds the roots of its partners: one file for each trust domain."""

from __future__ import annotations

from pathlib import Path

from caserver.pki.spiffe import foreign_domain_problem

FEDERATED = "federated"  # in the directory of a service; it has TRUST-DOMAIN.pem for each partner
_FILES_MAX = 256  # that are read; more than a cluster has partners


def foreign_files(directory: Path) -> dict[str, Path]:
    """Return the files with the roots of partners, sorted by trust domain; OSError if they cannot be listed."""
    try:
        paths = [each for each in (directory / FEDERATED).iterdir() if each.suffix == ".pem"]
    except (FileNotFoundError, NotADirectoryError):
        return {}
    return dict(sorted((each.stem, each) for each in paths if not foreign_domain_problem(each.stem))[:_FILES_MAX])
