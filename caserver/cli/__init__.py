"""The command line: find the command, run it, and turn errors into messages and exit codes.

Exit codes are Consul's: 0 for success, 1 for failure or misuse, 127 for an unknown first word.

This wing may import all others. A command loads the server or a host's program only when it runs them.
"""

from __future__ import annotations

import difflib
import importlib
import os
import pkgutil
import sys
from collections.abc import Mapping, Sequence

from caserver.common.net.service_manager import hold_reloads

# Before the slow imports: configuration tools send a reload right after the start. Every entry point imports this module.
if sys.argv[1:2] in (["agent"], ["workload"]):
    hold_reloads()

from caserver.cli import agent, completion
from caserver.cli.api import described
from caserver.cli.flags import Command, CommandFailed, UsageError
from caserver.cli.output import complain, say
from caserver.cli.spiffe_ids import with_names
from caserver.client import ClientError
from caserver.errors import InvalidConfig

EXIT_FAILED = 1
EXIT_NO_COMMAND = 127
EXIT_INTERRUPTED = 130

# All commands by their words. A module of this package offers its own in ``COMMANDS``.
VERBS: dict[str, Command] = {
    command.words: command
    for module in pkgutil.walk_packages(__path__, f"{__name__}.")
    for command in getattr(importlib.import_module(module.name), "COMMANDS", ())
}
VERBS["completion"] = completion.command(VERBS)
# Words -> summary and example.
GROUPS: Mapping[str, tuple[str, str]] = {
    "": ("A replicated certificate authority for service meshes.", "caserver agent -dev"),
    "acl": ("Manage tokens and policies.", "caserver acl token list"),
    "acl auth-method": (
        "Manage auth methods, which say whose JWTs can be exchanged for tokens.",
        "caserver acl auth-method list",
    ),
    "acl binding-rule": ("Manage binding rules, which bind JWTs to services.", "caserver acl binding-rule list"),
    "acl host": ("Manage the hosts that have joined.", "caserver acl host list"),
    "acl join-token": ("Let a host join.", "caserver acl join-token create -service=web"),
    "acl policy": ("Manage policies, which grant permissions.", "caserver acl policy list"),
    "acl token": (
        "Manage tokens, which identify callers.",
        "caserver acl token create -description=web -service-identity=web",
    ),
    "audit": (
        "Check the audit trail.",
        "caserver audit verify -config-dir=/etc/caserver/conf.d /var/log/caserver/audit.log*",
    ),
    "connect": ("Work with the certificate authority (CA) of the mesh.", "caserver connect ca roots"),
    "connect ca": ("Configure the certificate authority (CA), and get certificates.", "caserver connect ca roots"),
    "connect ca cleanup": ("Manage pending cleanups at former CA providers.", "caserver connect ca cleanup list"),
    "connect ca jwt-issuer": ("Turn JWT-SVIDs on, and manage their keys.", "caserver connect ca jwt-issuer status"),
    "connect ca partner": ("Federate with other trust domains.", "caserver connect ca partner list"),
    "connect ca service": ("Grant names and lifetimes to services.", "caserver connect ca service list"),
    "operator": ("Inspect and manage the servers of the cluster.", "caserver operator raft list-peers"),
    "operator autopilot": ("Show the health limits of servers.", "caserver operator autopilot get-config"),
    "operator keyring": ("Show and change the cluster secret.", "caserver operator keyring status"),
    "operator raft": ("Show the servers, and move leadership.", "caserver operator raft list-peers"),
    "operator recover": (
        "Change or recover the list of servers while all of them are stopped.",
        "caserver operator recover export -config-dir=/etc/caserver/conf.d",
    ),
    "operator upgrade": ("Show and finish an upgrade of the cluster.", "caserver operator upgrade status"),
    "snapshot": ("Save, inspect and restore the state of the cluster.", "caserver snapshot save backup.snap"),
}
_EVERYDAY = (
    *("init", "install", "agent", "workload", "members", "snapshot save"),
    *(f"connect ca {each}" for each in ("roots", "leaf", "status", "doctor", "rotate")),
)


def main(arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None) -> int:
    """Run one command; ``arguments`` without the program's name."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    try:
        code = _run(words, os.environ if environ is None else environ)
        sys.stdout.flush()  # raises BrokenPipeError here, not when the interpreter exits
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        # The reader of our output is gone (`| head`). Prevent a second error when the interpreter flushes.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILED
    return code


def _run(words: Sequence[str], environ: Mapping[str, str]) -> int:
    group, rest = _group(words)
    verb = f"{group} {rest[0]}".strip() if rest else group
    if list(words) == ["help", "commands"]:
        say("\n".join(_listed(_summaries(""))))
        return 0
    if verb in VERBS:
        return _run_command(VERBS[verb], rest[1:], environ)
    if rest[:1] in (["-v"], ["-version"], ["--version"]) and not group:
        return _run_command(VERBS["version"], (), environ)
    wanted = rest[:1] in (["-h"], ["-help"], ["--help"], ["help"])
    if wanted:
        say(_group_help(group))
        return 0
    complain(_suggestion(group, "".join(rest[:1])) or _group_help(group))
    return EXIT_FAILED if group else EXIT_NO_COMMAND


def _suggestion(group: str, word: str) -> str:
    """Return the error for a command of ``group`` that is mistyped or lacks words; empty if it resembles none."""
    known = {verb.removeprefix(group).split()[0] for verb in VERBS if _within(verb, group)}
    deeper = [each for each in sorted({*VERBS, *GROUPS}) if _within(each, group) and each.endswith(f" {word}")]
    near = [f"{group} {each}".strip() for each in difflib.get_close_matches(word, sorted(known), n=1)]
    meant = " or ".join(f'"caserver {each}"' for each in deeper or near)
    return meant and f'"{word}" is not a command; did you mean {meant}?'


def _group(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the longest group that ``words`` begin with, and the words after it."""
    for count in range(len(words), 0, -1):
        if " ".join(words[:count]) in GROUPS:
            return " ".join(words[:count]), words[count:]
    return "", words


def _run_command(command: Command, arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    usage = f"Usage: caserver {command.words} {command.usage}".rstrip() + f"\nOptions: caserver {command.words} -h"
    try:
        parsed = command.parse(arguments)
    except UsageError as exc:
        complain(f"{exc}\n{usage}\nFailed to parse args: {exc}")
        return EXIT_FAILED
    if parsed.help_wanted:
        say(command.help())
        return 0
    try:
        return command.run(with_names(command, parsed, environ), environ) or 0
    except UsageError as exc:
        complain(f"{exc}\n{usage}")
    except CommandFailed as exc:
        complain(str(exc))
    except ClientError as exc:
        complain(described(exc))
    except InvalidConfig as exc:
        complain(agent.listed("The configuration has faults:", exc))
    return EXIT_FAILED


def _group_help(group: str) -> str:
    name = f"caserver {group}".strip()
    summary, example = GROUPS[group]
    lines = [summary, "", f"Usage: {name} <subcommand> [options] [args]", "", "Example:", "", f"      $ {example}", ""]
    inside = _summaries(group)
    if group:
        return "\n".join([*lines, "Subcommands:", *_listed(inside)]) + "\n"
    groups = {each: GROUPS[each][0].removesuffix(".") for each in GROUPS if len(each.split()) == 1}
    lines += ["Everyday commands:", *_listed({verb: inside[verb] for verb in _EVERYDAY}), ""]
    lines += ["Groups of commands:", *_listed(groups), ""]
    return "\n".join([*lines, "`caserver help commands` lists all commands; `caserver help` shows the manual."]) + "\n"


def _summaries(group: str) -> dict[str, str]:
    return {verb.removeprefix(group).strip(): VERBS[verb].summary for verb in sorted(VERBS) if _within(verb, group)}


def _listed(summaries: Mapping[str, str]) -> list[str]:
    width = max(map(len, summaries))
    return [f"    {words.ljust(width)}    {text}" for words, text in summaries.items()]


def _within(verb: str, group: str) -> bool:
    return not group or verb.startswith(group + " ")
