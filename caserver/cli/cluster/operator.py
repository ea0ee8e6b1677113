"""``caserver cluster`` and ``secret``: the list, health limits and keys of the servers."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

from caserver.cli.calls.api import API, CallFailed, api_flags
from caserver.cli.files.out_files import output_file
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, UsageError
from caserver.cli.frame.style import is_released
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import Listing, by_name, show_list
from caserver.cli.printers.output import complain, format_flag, show, table, warn_of_even_servers
from caserver.cli.printers.results import show_data
from caserver.client import ClientError, UnexpectedResponse
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.pem import certificates
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import read_text

_TEXT = format_flag("text", "json")
_FORMAT = format_flag("table", "json")
# The fields that Consul shows, in its order.
_AUTOPILOT: Mapping[str, object] = {
    "CleanupDeadServers": False,
    "LastContactThreshold": "",
    "MaxTrailingLogs": 0,
    "MinQuorum": 0,
    "ServerStabilizationTime": "",
    "RedundancyZoneTag": "",
    "DisableUpgradeMigration": False,
    "UpgradeVersionTag": "",
}
_RAFT = "/v1/operator/raft/configuration"
_HOSTS_SHOWN = 20
_QUOTED = ("RedundancyZoneTag", "UpgradeVersionTag")


def _list_peers(parsed: Parsed, environ: Mapping[str, str]) -> None:
    failure = "Error getting peers: Failed to retrieve raft configuration"
    api = API(parsed, environ)
    document = api.get(failure, _RAFT) if is_released() else _servers(api)
    show_list(parsed, document, _peers, _listing)


def _servers(api: API) -> Any:
    """Return the servers with their health and release. Without a leader, the server that answers gives its own view."""
    failure, document = "Error listing the servers", None
    if api.get(failure, "/v1/status/leader"):
        with suppress(CommandFailed):  # the leader may just have failed; the second call reports any other error
            document = api.get(failure, _RAFT)
    query = {} if document else {"stale": ""}
    document, health = document or api.get(failure, _RAFT, **query), {}
    try:
        health = api.get(failure, "/v1/operator/autopilot/health", **query)
    except CommandFailed as exc:
        if isinstance(exc.__cause__, UnexpectedResponse) and exc.__cause__.text.startswith("{"):  # one is unhealthy
            health = json.loads(exc.__cause__.text)
    known = {each["Name"]: each for each in health.get("Servers", ())}
    has_leader = any(each["Leader"] for each in document["Servers"])
    for each in document["Servers"]:
        found = known.get(each["Node"])
        each |= {"Health": _health(found, has_leader=has_leader), "Release": found["Version"] if found else ""}
    return document


def _health(server: Any, *, has_leader: bool) -> str:
    if server is None:
        return "unknown"
    if server["SerfStatus"] != "alive":
        return "unreachable"
    return "ok" if server["Healthy"] and has_leader else "behind" if has_leader else "running"


def _listing(document: Any) -> Listing:
    servers, colours = document["Servers"], {"ok": Colour.GOOD, "unreachable": Colour.BAD}
    rows = (
        (
            each["Node"],
            each["Address"],
            "leader" if each["Leader"] else "follower" if each["Voter"] else "no vote",
            paint(each["Health"], colours.get(each["Health"], Colour.WARNING)),
            each["Release"],
        )
        for each in servers
    )
    notes, voters = [], [each for each in servers if each["Voter"]]
    if not any(each["Leader"] for each in servers):
        notes.append("The cluster has no leader, so the CA signs nothing. This list is the view of one server.")
    elif 2 * sum(each["Health"] == "unreachable" for each in voters) >= len(voters):
        notes.append("The leader reaches no majority of the servers, so the CA stops signing.")
    if any(each["Health"] != "ok" for each in servers):
        notes.append("For details and remedies, run `caserver doctor`.")
    empty = "This server has not joined a cluster yet. Find out why with: caserver doctor"
    return Listing(("Name", "Address", "Role", "Health", "Release"), by_name(rows), empty, notes)


def _peers(document: Any) -> str:
    rows = [["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]]
    for server in document.get("Servers") or ():
        node, server_id, address, protocol = (
            str(server.get(name, "")) for name in ("Node", "ID", "Address", "ProtocolVersion")
        )
        state = "leader" if server.get("Leader") else "follower"
        rows.append([node, server_id, address, state, "true" if server.get("Voter") else "false", protocol])
    return table(rows)


def _transfer_leader(parsed: Parsed, environ: Mapping[str, str]) -> None:
    query = {"id": parsed.text("id")} if parsed.text("id") else {}
    path = "/v1/operator/raft/transfer-leader"
    API(parsed, environ).call("Error transferring leadership", "PUT", path, query=query)
    text = "Success" if is_released() else f"{query.get('id', 'Another server')} is the leader now."
    show_data(parsed, {"Success": True}, lambda _: text)


def _add_peer(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if len(parsed.arguments) != 1 or not parsed.text("address"):
        raise UsageError("give the name of one server, and its -address")
    name, address, given = parsed.arguments[0], parsed.text("address"), parsed.text("timeout")
    timeout = parsed.seconds("timeout", 600.0)
    api = API(parsed, environ)
    hint = (
        f"Start {name}, and check -address and the firewall. This command waits for {given or '10m'} (-timeout); "
        "it is safe to end it with Ctrl-C, and to repeat it."
    )

    def progress(reason: str) -> None:
        nonlocal hint
        complain(reason)
        if hint and reason.startswith(f"{name} is not connected"):
            complain(hint)
            hint = ""

    try:
        servers = api.client.add_peer(name, address, timeout=timeout, progress=progress, **api.query).json()["Servers"]
    except ClientError as exc:
        raise _failed(api, "Error adding peer", exc) from exc
    text = (
        f'Added peer "{name}". The servers are {", ".join(servers)}.\n'
        "Make the `peer` blocks of every server name these, and no others. That needs no restart."
    )
    show_data(parsed, {"Added": name, "Servers": servers}, lambda _: text)
    warn_of_even_servers(len(servers))


def _failed(api: API, failure: str, exc: ClientError) -> CommandFailed:
    """Return the error of a change of the list. Former releases have no route to add, and refuse to remove."""
    if isinstance(exc, UnexpectedResponse) and (
        exc.status == HTTPStatus.METHOD_NOT_ALLOWED or exc.text.startswith("a running cluster cannot remove")
    ):
        steps = "Upgrade every server, then run `caserver operator upgrade finish`"
        return CommandFailed(f"{failure}: the release of this server is older than 0.2.0\n{steps}")
    return CallFailed(failure, exc, api)


def _remove_peer(parsed: Parsed, environ: Mapping[str, str]) -> None:
    given = {name: parsed.text(name) for name in ("address", "id") if parsed.text(name)}
    if not given:
        raise CommandFailed("Error removing peer: an address or id is required for the peer to remove")
    if len(given) > 1:
        raise CommandFailed("Error removing peer: cannot give both an address and id")
    api = API(parsed, environ)
    try:
        api.client.remove_peer(**api.query, **given)
    except ClientError as exc:
        raise _failed(api, "Error removing peer", exc) from exc
    ((name, value),) = given.items()
    show_data(parsed, {"Removed": value}, lambda _: f'Removed peer with {name} "{value}"')


def _autopilot(parsed: Parsed, environ: Mapping[str, str]) -> None:
    failure = "Error querying Autopilot configuration"
    show(parsed, API(parsed, environ).get(failure, "/v1/operator/autopilot/configuration"), _limits)


def _limits(document: Any) -> str:
    values = {name: document.get(name, default) for name, default in _AUTOPILOT.items()}
    return "\n".join(
        f"{name} = {json.dumps(value) if name in _QUOTED or isinstance(value, bool) else value}"
        for name, value in values.items()
    )


def _keyring_status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(parsed, following(parsed, environ).get("Error reading the keyring", "/v1/operator/keyring"), _keyring)


def _https_ca(parsed: Parsed, environ: Mapping[str, str]) -> None:
    found = following(parsed, environ).get("Error reading the CA", "/v1/status/https-ca")["Certificates"]
    text = "".join(found)
    if "out" in parsed.given:
        others = save_https_ca(parsed.text("out"), found, may_be_foreign=True)
        text = f"Saved to {parsed.text('out')}. CAs of this cluster: {len(found)}, others: {others}"
    show_data(parsed, {"Certificates": found}, lambda _: text)


def save_https_ca(out: str, found: Sequence[str], *, may_be_foreign: bool = False) -> int:
    """Replace the CAs of tls.auto in a file; return the number of other certificates, which stay.

    ``may_be_foreign`` is for CAs that may be those of another cluster. It warns if no former CA is among them.
    """
    from caserver.pki.ca_list import is_of_a_cluster  # noqa: PLC0415 - loads the certificate library

    path = Path(out).resolve()
    try:
        text = read_text(path, may_be_empty=True) if path.is_file() else ""
        if "PRIVATE KEY" in text or (path.exists() and not path.is_file()):
            raise CommandFailed(f'Cannot write -out="{out}": it is not a file with certificates alone')
        present = certificates(text) if text.strip() else []
        others = [each for each in present if not is_of_a_cluster(each)]
        with output_file(path, _has_only_certificates, mode=0o644) as file:
            file.write("".join((*others, *found)).encode())
    except (OSError, ValueError) as exc:
        raise CommandFailed(f'Cannot write -out="{out}": {getattr(exc, "strerror", exc)}') from exc
    if may_be_foreign and len(others) < len(present) and set(present).isdisjoint(found) and not is_released():
        complain(
            f"Warning: all former CAs of a cluster in {out} were replaced. That is right after a change of the cluster "
            "secret. Otherwise this server belongs to another cluster: repeat the command with one of your own."
        )
    return len(others)


def _has_only_certificates(data: bytes) -> bool:
    return not re.sub(rb"-----BEGIN CERTIFICATE-----[\w\s+/=]*-----END CERTIFICATE-----", b"", data).strip()


def following(parsed: Parsed, environ: Mapping[str, str]) -> API:
    """Return the API, also if the CA file has only the CA of a former secret that the server still lists."""
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - loads the certificate library

    return API(parsed, environ, cas_of=Authorities().of_server)


def _keyring(document: Any) -> str:
    keys, new = document.get("Keys") or (), document.get("NewKeys") or ()
    text = _keys_by_server(document.get("Nodes") or ()) + "\n" + _key_uses(keys, new)
    if _has_removable_key(keys, new):
        text += (
            "No server needs a removable key. Old exports, backups and *.old files may still hold secrets sealed with it: "
            "delete them, too.\n"
        )
    if steps := document.get("BeforeRemoval"):
        text += "\nThe CA of HTTPS changes with the secret.\n" + "".join(f"* {each}\n" for each in steps)
    text += hosts_text(document) + older_roots_text(document)
    if step := document.get("NextStep"):
        text += f"\nNext: {step}\n"
    return text


def _keys_by_server(nodes: Sequence[Any]) -> str:
    rows = [["Node", "Keys (first seals)", "Used in data_dir"]]
    for node in nodes:
        held = (node.get("Keys") or ()) if node.get("Announced") else ("unknown",)
        rows.append([str(node.get("Node", "")), ", ".join(held), ", ".join(node.get("Stored") or ()) or "-"])
    return table(rows)


def _key_uses(keys: Sequence[Any], new: Sequence[str]) -> str:
    rows = [["Key", "Seals", "Removable"]]
    for key in keys:
        if not key.get("Removable"):
            removable = "no: " + "; ".join(key.get("NeededBecause") or ())
        elif key.get("ID") in new:
            removable = "no: it is the new key"
        else:
            removable = "yes"
        rows.append([str(key.get("ID", "")), str(len(key.get("Seals") or ())), removable])
    return table(rows)


def _has_removable_key(keys: Sequence[Any], new: Sequence[str]) -> bool:
    return any(key.get("Removable") and key.get("ID") not in new for key in keys)


def hosts_text(keyring: Any) -> str:
    """Return a line for each host that may lack the new CA of HTTPS."""
    hosts = keyring.get("HostsBehind") or ()
    lines = [
        printable(f"    {each['Name'] or each['ID']} ({', '.join(each['Services'])})") for each in hosts[:_HOSTS_SHOWN]
    ]
    if len(hosts) > _HOSTS_SHOWN:
        lines.append(f"    and {len(hosts) - _HOSTS_SHOWN} more: caserver operator keyring status -format=json")
    return "".join(f"{each}\n" for each in lines)


def older_roots_text(keyring: Any) -> str:
    """Return a warning if the former secret still leads to a signing key."""
    if not (roots := keyring.get("OlderRoots")):
        return ""
    return (
        f"\nA signing key is older than the secret: root {', '.join(each[:ROOT_ID_SHOWN] for each in roots)}. The former "
        "secret opens it in any old backup or disk.\nIf that secret was stolen, follow `caserver help stolen-server`.\n"
    )


COMMANDS = (
    Command(
        words="cluster limits",
        description="Show the limits that decide whether a server is healthy. They follow from the configuration files.",
        flags=api_flags(_FORMAT),
        run=_autopilot,
    ),
    Command(
        words="cluster https-ca",
        description="Print the CA certificate that verifies the HTTPS of the servers. This applies to servers with "
        "tls.auto. There is one CA for each cluster secret in use. The command needs no token.",
        example="caserver cluster https-ca -out=https-ca.pem",
        flags=api_flags(
            Flag(
                "out",
                "Replace the CAs of tls.auto in this file, which may be that of -ca-file. Other certificates in the file stay.",
                placeholder="path",
                kind=Kind.WRITE,
            ),
            _TEXT,
        ),
        run=_https_ca,
    ),
    Command(
        words="secret",
        description="Show the keys of the cluster secret. The output tells which server holds which key, which "
        "keys can be removed, and the next step of a change.",
        flags=api_flags(_FORMAT),
        run=_keyring_status,
    ),
    Command(
        words="cluster add",
        description="Add a server to the running cluster. First start the new server with -rejoin or join_existing. The command waits until the "
        "server has caught up and votes. It is safe to repeat.",
        usage="[options] NAME",
        arguments=Kind.TEXT,
        example="caserver cluster add ca4 -address=10.0.0.4",
        flags=api_flags(
            Flag(
                "address",
                "Raft address of the server. The default port is that of the server that answers.",
                placeholder="host[:port]",
                kind=Kind.ADDRESS,
            ),
            Flag("timeout", "How long to wait. The default is 10m.", placeholder="duration", kind=Kind.DURATION),
            _TEXT,
        ),
        run=_add_peer,
    ),
    Command(
        words="cluster",
        description="List the servers, and show which one is the leader.",
        flags=api_flags(_FORMAT),
        run=_list_peers,
    ),
    Command(
        words="cluster remove",
        description="Remove a server from the running cluster. The process of that server ends. You may remove the leader, but a majority "
        "of the remaining servers must answer. The command is safe to repeat.",
        example="caserver cluster remove ca3",
        subject=Subject("NAME", "the name of the server, as `caserver cluster` shows it", ("id", "address")),
        flags=api_flags(
            Flag("address", "Raft address of the server.", placeholder="address", kind=Kind.ADDRESS),
            Flag("id", "Name of the server.", kind=Kind.WORD),
            _TEXT,
        ),
        run=_remove_peer,
    ),
    Command(
        words="cluster transfer-leader",
        description="Transfer leadership to another server. The default is the server with the most recent log.",
        example="caserver cluster transfer-leader ca2",
        subject=Subject("NAME", "the name of the server that becomes the leader", ("id",), is_optional=True),
        flags=api_flags(Flag("id", "Name of the new leader.", kind=Kind.WORD), _TEXT),
        run=_transfer_leader,
    ),
)
