"""Checks that the folder of an admin shell could restore the backups of its cluster. No server can know that."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.files.init_texts import CA, ENV, TOKEN
from caserver.pki.checks import Check

if TYPE_CHECKING:
    from caserver.cli.calls.api import API


def check_folder(api: API, environ: Mapping[str, str]) -> list[Check]:
    """Return the check ``FOLDER``, and ``OLD_BACKUPS`` if that has a problem of its own; nothing outside an admin shell.

    A warning means "not checked". This sends one request, and runs the commands of a sealed folder.
    """
    directory = _admin_folder(environ)
    if directory is None:
        return []
    from caserver.cli.files.folder_secrets import check_secrets  # noqa: PLC0415 - `doctor` is a daily command

    return [check._replace(subject=str(directory)) for check in check_secrets(api, directory)]


def _admin_folder(environ: Mapping[str, str]) -> Path | None:
    """Find the folder by the paths that admin.env of every release sets."""
    for variable, name in (("CONSUL_HTTP_TOKEN_FILE", TOKEN), ("CONSUL_CACERT", CA)):
        path = Path(environ.get(variable, ""))
        if path.name == name and os.path.isfile(path.with_name(ENV)):  # noqa: PTH113 - never raises
            return path.parent
    return None
