"""Help for a missing or mistyped command: the overview, the commands of a group, and suggestions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from caserver.cli.frame.verbs import ROW_OF, VERBS, subcommands
from caserver.commands import RENAMED, ROWS

_OVERVIEW = """\
caserver is a replicated certificate authority for mutual TLS between services.

Usage: caserver <command> [options]

Set up
    init        Write the files of a new cluster
    install     Install and start a server, or the workload agent of a host
    server      Run a server; `caserver server -dev` is for a first try
    invite      Let a new host join, and get certificates for its services
    workload    Run the agent that renews the certificates of a host
Look
    status      Is anything wrong, and what is next?
    doctor      Check everything in depth, or why a certificate is rejected
    ui          Open the page of the cluster in a browser
    roots       List or export the root CA certificates
    services    List services; set their DNS names, deny or allow them
    hosts       List hosts; update or delete them
    cluster     List the servers and their leader; add or remove servers
    partners    List other trust domains; add or remove them
    tokens      List the tokens of people and programs; create or delete them
Act
    cert        Get the certificate and key of a service
    rotate      Replace the root CA while traffic flows
    revoke      End the certificates of a stolen host, token or key
    config      Show the settings of the CA; set them
    apply       Bring settings, services and policies to what a file declares
    backup      Save the whole CA to a file
    restore     Bring the CA back from such a file

`caserver help commands` lists all, -h explains one, and `caserver help` is the manual."""

# Words that are no command by themselves -> summary and example.
GROUPS: Mapping[str, tuple[str, str]] = {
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
    "recover": (
        "Change or recover the list of servers while all of them are stopped.",
        "caserver recover export -config-dir=/etc/caserver/conf.d",
    ),
    "snapshot": ("Save, inspect and restore the state of the cluster.", "caserver snapshot save backup.snap"),
}
# What people type from other tools -> the command that they mean.
_MEANT = {
    "ca": "roots",
    "certificate": "cert",
    "certs": "services",
    "federation": "partners",
    "health": "status",
    "issue": "cert",
    "join": "invite",
    "nodes": "cluster",
    "peers": "cluster",
    "renew": "services renew",
    "servers": "cluster",
    "start": "server",
    "web": "ui",
}


def group_of(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the longest group that ``words`` begin with, and the words after it."""
    for count in range(len(words), 0, -1):
        if " ".join(words[:count]) in GROUPS:
            return " ".join(words[:count]), words[count:]
    return "", words


def group_help(group: str) -> str:
    """Return the help of a group; without one, the overview."""
    if not group:
        return _OVERVIEW
    summary, example = GROUPS[group]
    usage = f"Usage: caserver {group} <subcommand> [options] [args]"
    return f"{summary}\n\n{usage}\n\nExample:\n\n      $ {example}\n\n{subcommand_list(group)}"


def command_help(spelling: str) -> str:
    """Return the help of a command, with its subcommands; for a released spelling, with its short name."""
    name = RENAMED.get(spelling)
    return VERBS[spelling].help(f"Its short name is `caserver {name}`." if name else subcommand_list(spelling))


def subcommand_list(words: str) -> str:
    """Return the commands that continue ``words``, with their summaries; empty if there is none."""
    inside = subcommands(words)
    return f"Subcommands:\n{_listed(inside, words)}\n" if inside else ""


def all_commands() -> str:
    """Return the name and summary of every command."""
    return _listed(sorted(row.name for row in ROWS))


def suggestion(group: str, word: str) -> str:
    """Return the error for a command of ``group`` that is mistyped or lacks words; empty if it resembles none."""
    import difflib  # noqa: PLC0415 - loads slowly, and only a mistake needs it

    known = subcommands(group) if group else list(ROW_OF)
    first_words = sorted({each.removeprefix(group).split()[0] for each in known})
    deeper = [each for each in sorted({*known, *GROUPS}) if each.startswith(group) and each.endswith(f" {word}")]
    near = [f"{group} {each}".strip() for each in difflib.get_close_matches(word, first_words, n=1)]
    if not group:
        deeper = [_MEANT[word]] if word in _MEANT else [RENAMED.get(each, each) for each in deeper if each in ROW_OF]
    meant = " or ".join(f'"caserver {each}"' for each in dict.fromkeys(deeper or near))
    return meant and f'"{word}" is not a command; did you mean {meant}?'


def _listed(spellings: Iterable[str], group: str = "") -> str:
    summaries = {each.removeprefix(group).strip(): VERBS[each].summary for each in spellings}
    width = max(map(len, summaries))
    return "\n".join(f"    {words.ljust(width)}    {text}" for words, text in summaries.items())
