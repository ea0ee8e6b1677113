"""Declares the commands that change, import and seal the cluster secret.

Help and completion load this module, on every system. So each command imports its own module only when it runs.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from caserver.cli.calls.api import api_flags
from caserver.cli.files import places
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, options
from caserver.cli.printers.output import format_flag
from caserver.cli.programs.server_flags import SOURCES


def _change(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.secret.secret_change import change  # noqa: PLC0415

    change(parsed, environ)


def _set(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.secret.secret_change import set_secret  # noqa: PLC0415

    set_secret(parsed, environ)


def _import(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.secret.secret_import import import_secrets  # noqa: PLC0415

    import_secrets(parsed, environ)


def _convert(parsed: Parsed, environ: Mapping[str, str], *, seals: bool) -> None:
    from caserver.cli.secret.secret_seal import convert  # noqa: PLC0415

    convert(parsed, environ, seals=seals)


_SEALING_FLAGS = (
    Flag("dir", "Folder that `caserver init` wrote, in place of a server.", placeholder="path", kind=Kind.WRITE),
    *SOURCES[:2],
    Flag("no-reload", "Only change the file: the server is stopped, or is not the unit caserver.", takes=Takes.NOTHING),
    format_flag("text", "json"),
)

CHANGE = Command(
    words="secret change",
    usage="-dir=DIR [options] SSH_DESTINATION...",
    arguments=Kind.TEXT,
    description="Replace the cluster secret without a restart. The command makes a secret, and takes it through three "
    "rounds with `caserver secret set` on each server, over SSH. It waits for servers and hosts, and updates the secrets and "
    "https-ca.pem in the folder of `caserver init`. After an interruption, run it again.\n\n"
    "Name only machines that you trust: each gets the new secret.",
    example="caserver secret change -dir=cluster root@10.0.0.1 root@10.0.0.2 root@10.0.0.3",
    flags=api_flags(
        Flag("dir", "Folder that `caserver init` wrote.", placeholder="path", kind=Kind.WRITE),
        Flag("prepare", "Stop after round 1, so that you can give clients both CAs of HTTPS.", takes=Takes.NOTHING),
        Flag(
            "force",
            "Do not wait for hosts and partners. A host or partner that is offline then needs a new join string or partner "
            "string. No machine can join with a JWT until it has a new machine string.",
            takes=Takes.NOTHING,
        ),
        Flag("sudo", "Use sudo on the servers. It must not ask for a password.", takes=Takes.NOTHING),
        Flag(
            "timeout",
            "How long to wait for each step. The default is 2m.",
            placeholder="duration",
            kind=Kind.DURATION,
        ),
        format_flag("text", "json"),
    ),
    run=_change,
)
COMMANDS = (
    CHANGE,
    Command(
        words="secret set",
        usage="-round=N [options] < FILE",
        description="Take one round of a change of the secret on an installed server, as root. Standard input has the new "
        f"secret. The command edits {places.SECRET}, and reloads the server. If the server refuses the secret, the command restores the file.",
        example="caserver secret set -round=1 < new.secret",
        flags=options(
            Flag(
                "round",
                "1 adds the secret, 2 makes it the first, 3 drops all others.",
                placeholder="number",
                kind=Kind.NUMBER,
            ),
            Flag("beside", "Refuse a server that lacks the key with this ID.", placeholder="key", kind=Kind.WORD),
            Flag(
                "timeout",
                "How long to wait for the reload. The default is 15s, and more for a sealed secret.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            *SOURCES[:2],
            format_flag("text", "json"),
        ),
        run=_set,
    ),
    Command(
        words="secret import",
        usage="-dir=DIR [options] FILE",
        arguments=Kind.INPUT,
        description="Repair a folder whose secret is outdated or does not open. FILE has plain or sealed secrets, from a "
        "server or from a copy of the folder; - is standard input. The folders of the servers get the secret that the "
        "cluster uses, sealed with their own commands. All other secrets stay in former.secrets.",
        example="caserver secret import -dir=cluster /media/safe/cluster-2027-01-31/former.secrets\n"
        f"      $ ssh root@10.0.0.1 cat {places.SECRET} | caserver secret import -dir=cluster -",
        flags=api_flags(
            Flag("dir", "Folder that `caserver init` wrote.", placeholder="path", kind=Kind.WRITE),
            format_flag("text", "json"),
        ),
        run=_import,
    ),
    Command(
        words="secret seal",
        usage="[options]",
        description="Store the cluster secret sealed by a key service. Run it as root on a server that has the setting "
        f"cluster_secret_seal. The command checks that the result opens, replaces {places.SECRET}, and reloads the server. If "
        "the server cannot open it, the command restores the file. A secret that is sealed already is sealed anew. "
        "If it no longer opens, because the key has changed or is gone, the running server seals the secret in its memory.",
        example="caserver secret seal\n      $ caserver secret seal -dir=cluster",
        flags=options(
            *_SEALING_FLAGS,
            Flag(
                "old-open-with",
                "Command that opens a secret with the former key, for a move to another key.",
                placeholder="command",
                kind=Kind.COMMAND,
            ),
        ),
        run=partial(_convert, seals=True),
    ),
    Command(
        words="secret unseal",
        usage="[options]",
        description=f"Store the plain cluster secret again. Run it as root: it replaces {places.SECRET}, and reloads "
        "the server. Anybody who gets that disk then has the keys of the CA. Afterwards, remove the setting cluster_secret_seal.",
        example="caserver secret unseal\n      $ caserver secret unseal -dir=cluster -out=/media/safe/cluster-2027-01-31",
        flags=options(
            *_SEALING_FLAGS,
            Flag(
                "out",
                "New directory for a plain copy of the folder in -dir, which stays sealed.",
                placeholder="path",
                kind=Kind.WRITE,
            ),
        ),
        run=partial(_convert, seals=False),
    ),
)
