"""``caserver validate``: check the files of a server, a workload agent or the signer, those for ``apply``, or rules."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence

from caserver.cli.access.rule_names import unfilled_names, wildcard_names
from caserver.cli.apply.mesh import documents, read_mesh
from caserver.cli.calls.api import client_settings
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import complain, listed_faults, show
from caserver.cli.printers.results import conclude
from caserver.cli.programs.file_kinds import FileKind, kind_of, strangers
from caserver.cli.programs.server_config import load
from caserver.common.settings.sources import Keys, Settings, files_in
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import InvalidConfig, InvalidRequest
from caserver.host.signer import settings as signer
from caserver.host.workload import settings as workload
from caserver.server.acl.policy_text import RESOURCES, parse_rules
from caserver.server.config.device_settings import missing_parts

_GUESS = "Note: these files were checked as those of a server, because no readable key shows their kind."
_AS_RULES = "Note: each file was checked as the rules of a policy. For `caserver apply`, put rules into a block policy."
_CHECKED_BY = {
    FileKind.CA_CONFIG: "run: caserver config replace -dry-run -config-file={}",
    FileKind.AUTH_CONFIG: "give it as -config=@{}, as `caserver auth-methods create -h` shows",
}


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
        kind = _announced_kind(again)  # a pipe cannot be read twice
        if kind in {None, FileKind.SERVER}:
            raise
    else:
        return [*config.warnings, *missing_parts(config.connect.pkcs11, config.connect.ca_provider)]
    if kind is FileKind.MESH:
        return read_mesh(paths).warnings_alone()
    if kind is FileKind.RULES:
        return _check_rules(paths)
    if kind in _CHECKED_BY:
        remedy = _CHECKED_BY[kind].format(shlex.quote(again[0]))
        raise InvalidConfig(f"{again[0]}: is {kind.value}, which only the servers can check; {remedy}")
    if kind is FileKind.SIGNER:
        return signer.read_settings(paths, environ, runs_here=False).warnings
    return workload.read_settings(paths, client=client_settings(parsed, environ)).warnings


def _announced_kind(paths: Sequence[str]) -> FileKind | None:
    """Return the kind of the files, and print a note if it may surprise."""
    found = documents(paths)
    kind = kind_of(found)
    if kind is None and paths:
        complain(_GUESS)
    if kind is FileKind.RULES:
        complain(_AS_RULES)
    if kind:
        for file, other in strangers(found, kind):
            complain(f"Note: {file.name} is {other.value}, but was checked as {kind.value}; check it by itself.")
    return kind


def _check_rules(paths: Sequence[str]) -> list[str]:
    """Check each file as the rules of one policy, and return the warnings; InvalidConfig."""
    listing = Settings(Keys((), (), (), others=RESOURCES))
    faults = []
    for file in files_in(paths, listing):
        try:
            parse_rules(rules := read_text(file))
        except Unreadable as exc:
            faults.append(str(exc))
        except InvalidRequest as exc:
            faults += (f"{file}: {line}" for line in exc.detail.splitlines())
        else:
            listing.warnings += (f"{file}: {text}" for text in (*unfilled_names(rules), *wildcard_names(rules)))
    if faults or listing.faults:
        raise InvalidConfig("\n".join([*map(str, listing.faults), *faults]))
    return [*listing.warnings, *(each.warning for each in listing.skipped)]
