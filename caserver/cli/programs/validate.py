"""``caserver validate``: check the files of a server, a workload agent or the signer, or those for ``apply``."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from caserver.cli.apply.mesh import read_mesh
from caserver.cli.calls.api import client_settings
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import complain, listed_faults, show
from caserver.cli.printers.results import conclude
from caserver.cli.programs.file_kinds import FileKind, kind_of
from caserver.cli.programs.server_config import load
from caserver.errors import InvalidConfig
from caserver.host.signer import settings as signer
from caserver.host.workload import settings as workload
from caserver.server.config.device_settings import missing_parts

_GUESS = "Note: these files were checked as those of a server, because no readable key shows their kind."


def validate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Report all faults and warnings of a configuration."""
    if not parsed.arguments and not parsed.texts("config-file"):
        raise CommandFailed("Must specify at least one config file or directory")
    try:
        warnings = _warnings(parsed, environ)
    except InvalidConfig as exc:
        conclude(parsed, {"Valid": False, "Faults": exc.detail.splitlines(), "Warnings": []})
        raise CommandFailed(listed_faults("Config validation failed:", exc)) from exc
    for warning in warnings:
        complain(f"Warning: {warning}")
    if not parsed.switch("quiet"):
        show(parsed, {"Valid": True, "Faults": [], "Warnings": list(warnings)}, lambda _: "Configuration is valid!")


def _warnings(parsed: Parsed, environ: Mapping[str, str]) -> Sequence[str]:
    """Check the files of any kind, which their keys tell apart; InvalidConfig for faults."""
    paths = [*parsed.texts("config-file"), *parsed.arguments]
    try:
        config = load(parsed, environ, parsed.arguments, check_expiry=True)
    except InvalidConfig:
        again = [each for each in paths if os.path.isfile(each) or os.path.isdir(each)]  # noqa: PTH112, PTH113 - never raise
        kind = kind_of(again)  # a pipe cannot be read twice
        if kind is None and again:
            complain(_GUESS)
        if kind in {None, FileKind.SERVER}:
            raise
    else:
        return [*config.warnings, *missing_parts(config.connect.pkcs11, config.connect.ca_provider)]
    if kind is FileKind.MESH:
        return read_mesh(paths).warnings_alone()
    if kind is FileKind.SIGNER:
        return signer.read_settings(paths, environ, runs_here=False).warnings
    return workload.read_settings(paths, client=client_settings(parsed, environ)).warnings
