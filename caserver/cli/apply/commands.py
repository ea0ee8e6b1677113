"""``caserver apply`` and ``export``: their flags and help."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.ca.consent import CONSENT
from caserver.cli.calls.api import api_flags
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, Takes
from caserver.cli.printers.output import format_flag


def _apply(parsed: Parsed, environ: Mapping[str, str]) -> int:
    from caserver.cli.apply.run import apply  # noqa: PLC0415 - loads the checks of the server

    return apply(parsed, environ)


def _export(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.apply.run import export  # noqa: PLC0415 - as above

    export(parsed, environ)


COMMANDS = (
    Command(
        words="apply",
        usage="[options] FILE_OR_DIRECTORY...",
        arguments=Kind.READ,
        description="Bring the cluster to what a file declares. The file has settings of the CA, services, policies, auth "
        "methods and the JWT issuer. The command prints a plan, and makes only those changes. It is safe to repeat. A file "
        "with a fault changes nothing, nor does one that needs a new root or takes away your own access. See `caserver help "
        "apply`.",
        example="caserver apply mesh.hcl -prune -dry-run",
        flags=api_flags(
            Flag(DRY_RUN.name, "Only print the plan. The exit code is 2 if it has a change.", Takes.NOTHING),
            Flag(
                "prune",
                "Also delete the services, policies and auth methods that the file lacks, if it declares their kind.",
                Takes.NOTHING,
            ),
            *CONSENT,
            format_flag("text", "json"),
        ),
        run=_apply,
    ),
    Command(
        words="export",
        description="Print the file for `caserver apply` that describes this cluster. It has no secret, and is no backup.",
        flags=api_flags(format_flag("hcl", "json")),
        run=_export,
    ),
)
