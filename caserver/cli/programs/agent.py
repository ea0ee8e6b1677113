"""Commands for one server: ``server``, ``validate``, ``reload``, ``keygen`` and ``version``.

Help and daily commands load this module, on every system. So the other commands import their modules only when they run.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.seal_flags import SEAL_FLAGS
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError, options
from caserver.cli.frame.garbage import loading
from caserver.cli.printers.output import format_flag, show
from caserver.cli.programs.server_flags import SERVER_FLAGS
from caserver.common.former_sentences.notes import note_of
from caserver.common.note_codes import NoteCode

if TYPE_CHECKING:
    from caserver.common.answers.agent import Reloaded

_FORMAT = format_flag("text", "json")


def _agent(parsed: Parsed, environ: Mapping[str, str]) -> int:
    file = parsed.text("restore")
    if "restore" in parsed.given and not file:  # an unset variable must not create another CA
        raise UsageError("-restore needs the path of a snapshot")
    with loading():
        from caserver.cli.programs.server_config import load_to_run  # noqa: PLC0415
        from caserver.server.daemon import daemon  # noqa: PLC0415

        config = load_to_run(parsed, environ)
    return daemon.run(config, read=lambda: load_to_run(parsed, environ), restore=Path(file) if file else None)


def _validate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.programs.validate import validate  # noqa: PLC0415

    validate(parsed, environ)


def _keygen(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.programs.keygen import keygen  # noqa: PLC0415

    keygen(parsed, environ)


def _reload(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ, one_server=True).send(Action("reload"), routes.PUT_AGENT_RELOAD)
    found: Reloaded = {"Changed": [], "Kept": []}
    if answer.body:  # a Consul agent sends none
        found = routes.PUT_AGENT_RELOAD.decode(answer)
    lines = ["Configuration reload triggered"]
    lines += [f"Now in force: {', '.join(found['Changed'])}"] if found["Changed"] else []
    lines += [f"Not in force: {kept['Setting']}; {kept['Remedy']}" for kept in found["Kept"]]
    show(parsed, found, lambda _: "\n".join(lines))
    remedies = [note_of(kept["Remedy"], kept.get("RemedyCode")) for kept in found["Kept"]]
    if any(remedy.code is NoteCode.SECRET_NOT_OPENED for remedy in remedies):
        raise CommandFailed(
            "Do not restart this server: it has not opened the secret of its next start. Repair the cause, and reload again. "
            "If the sealing key has changed or is gone, run `caserver secret seal` on the server"
        )


def _version(parsed: Parsed, _: Mapping[str, str]) -> None:
    from importlib.metadata import version  # noqa: PLC0415 - a server would keep it in memory

    show(parsed, {"Version": version("caserver")}, lambda found: f"caserver v{found['Version']}")


COMMANDS = (
    Command(
        words="server",
        description="Run a server of the certificate authority until it is interrupted.",
        example="caserver server -config-file=/etc/caserver/node1.hcl",
        flags=SERVER_FLAGS,
        run=_agent,
    ),
    Command(
        words="validate",
        usage="[options] FILE_OR_DIRECTORY...",
        arguments=Kind.READ,
        description="Check a configuration without starting a server. The command reads files, options and environment as "
        "`caserver server` does, and reports all faults at once. It also checks the files of a workload agent or the signer, those for `caserver apply`, and the rules of a policy.",
        example="caserver validate /etc/caserver/node1.hcl",
        flags=(
            ("Output", (Flag("quiet", "Print nothing if the configuration is valid.", takes=Takes.NOTHING), _FORMAT)),
            *SERVER_FLAGS,
        ),
        run=_validate,
    ),
    Command(
        words="keygen",
        usage="[options]",
        flags=options(*SEAL_FLAGS),
        description="Generate a cluster secret. Every server of the cluster needs this secret, and nobody else may have it.",
        run=_keygen,
    ),
    Command(
        words="reload",
        description="Reload the configuration and TLS files of a running server. SIGHUP does the same. The output names the changed "
        "settings and those that need a restart. If anything has a fault, nothing changes. The command also fails if the "
        "server has not opened its sealed secret; the other settings are then in force.",
        flags=api_flags(_FORMAT),
        run=_reload,
    ),
    Command(
        words="version",
        usage="",
        description="Print the version.",
        flags=options(_FORMAT),
        run=_version,
    ),
)
