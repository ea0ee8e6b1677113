"""Declares the commands that work on the files of a server: ``audit verify``, ``recover`` and ``migrate``.

Help and completion load this module, on every system. So each command imports its own module only when it runs.
"""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, options
from caserver.cli.printers.output import format_flag
from caserver.cli.programs.server_flags import SOURCES


def _verify(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.audit import verify  # noqa: PLC0415

    verify(parsed, environ)


def _export(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.recover import export_state  # noqa: PLC0415

    export_state(parsed, environ)


def _import(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.recover import import_state  # noqa: PLC0415

    import_state(parsed, environ)


def _migrate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.storage.migrate import run  # noqa: PLC0415

    run(parsed, environ)


DATA_DIR = Flag(
    "data-dir",
    "Data directory of the stopped server. The default is that of the configuration.",
    placeholder="path",
    key="data_dir",
    kind=Kind.WRITE,
)
WITHOUT_ACLS = Flag(
    "without-acls",
    "Confirm that a cluster of release 8dec811 runs without ACLs, although its data holds tokens.",
    takes=Takes.NOTHING,
)
_NODE = Flag(
    "node",
    "Name of the server. The default is that of the configuration.",
    placeholder="name",
    key="node_name",
    kind=Kind.WORD,
)

COMMANDS = (
    Command(
        words="audit verify",
        usage="[-config-file=FILE] FILE...",
        arguments=Kind.READ,
        description="Find added, changed, missing and reordered lines in audit trails. Give all files of a server, rotated and "
        "compressed (gzip, xz, bzip2) ones included, in any order. The exit code is 1 if anything is wrong or unchecked.\n\nThe command needs the "
        "cluster secret, from the configuration or CASERVER_CLUSTER_SECRET. Older lines may need a former secret.",
        example="caserver audit verify -config-dir=/etc/caserver/conf.d /var/log/caserver/audit.log*",
        flags=options(*SOURCES[:2], format_flag("text", "json")),
        run=_verify,
    ),
    Command(
        words="recover export",
        usage="-config-file=FILE [-out=FILE]",
        description="Write the state of a stopped server to a file. `caserver recover import` reads the file on the "
        "servers of the new list. The file is authenticated with the cluster secret, and keys in it stay sealed.",
        example="caserver recover export -config-dir=/etc/caserver/conf.d -out=ca1.export",
        flags=options(
            *SOURCES,
            DATA_DIR,
            Flag(
                "out",
                "New file to write, or - for standard output. The default is NODE.export.",
                placeholder="path",
                kind=Kind.BINARY_OUTPUT,
            ),
            format_flag("text", "json"),
        ),
        run=_export,
    ),
    Command(
        words="recover import",
        usage="-config-file=FILE [-survivor] EXPORT...",
        arguments=Kind.READ,
        description="Make this stopped server a member of a new list of servers. The peer blocks of its configuration are "
        "that list. Give the exports of a majority "
        "of the old servers, the same ones on every new server. The most recent state is used.",
        example="caserver recover import -config-file=/etc/caserver/ca4.hcl ca1.export ca2.export",
        flags=options(
            *SOURCES,
            Flag(
                "survivor",
                "Continue with less than a majority because the other old servers are lost for good. Changes "
                "that only they acknowledged are lost.",
                takes=Takes.NOTHING,
            ),
            Flag(
                "unauthenticated",
                "Accept exports of release 8dec811. They have no MAC, so nothing shows whether they were edited.",
                takes=Takes.NOTHING,
            ),
            WITHOUT_ACLS,
            format_flag("text", "json"),
        ),
        run=_import,
    ),
    Command(
        words="migrate",
        usage="-config-file=FILE",
        description="Convert a data directory of the first release to the present format. Stop all servers, run this command on each one, then start "
        "all of them. It keeps the former files, and can be repeated after an interruption.\n\n"
        "The former files are not authenticated, so the command trusts their content. Do not run it on a server that already ran a later "
        "release, unless you went back yourself. `caserver help releases` says where all steps are.",
        example="caserver migrate -config-dir=/etc/caserver/conf.d",
        flags=options(*SOURCES, DATA_DIR, _NODE, WITHOUT_ACLS, format_flag("text", "json")),
        run=_migrate,
    ),
)
