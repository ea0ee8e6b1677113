"""``caserver operator``: Raft, health limits and keys of the servers."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from caserver.cli.api import API, api_flags, client_settings
from caserver.cli.flags import Command, CommandFailed, Flag, Parsed
from caserver.cli.output import format_flag, say, show, table
from caserver.client.files import replacing
from caserver.pem import certificates
from caserver.text_files import read_text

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
_QUOTED = ("RedundancyZoneTag", "UpgradeVersionTag")


def _list_peers(parsed: Parsed, environ: Mapping[str, str]) -> None:
    failure = "Error getting peers: Failed to retrieve raft configuration"
    show(parsed, API(parsed, environ).get(failure, "/v1/operator/raft/configuration"), _peers)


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
    say("Success")


def _remove_peer(parsed: Parsed, environ: Mapping[str, str]) -> None:
    given = {name: parsed.text(name) for name in ("address", "id") if parsed.text(name)}
    if not given:
        raise CommandFailed("Error removing peer: an address or id is required for the peer to remove")
    if len(given) > 1:
        raise CommandFailed("Error removing peer: cannot give both an address and id")
    API(parsed, environ).call("Error removing peer", "DELETE", "/v1/operator/raft/peer", query=given)
    ((name, value),) = given.items()
    say(f'Removed peer with {name} "{value}"')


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
    show(parsed, _following(parsed, environ).get("Error reading the keyring", "/v1/operator/keyring"), _keyring)


def _https_ca(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.pki.ca_list import is_of_a_cluster  # noqa: PLC0415 - loads the certificate library

    found = _following(parsed, environ).get("Error reading the CA", "/v1/status/https-ca")["Certificates"]
    if "out" not in parsed.given:
        return say("".join(found))
    out, path = parsed.text("out"), Path(parsed.text("out")).resolve()
    try:
        text = read_text(path, may_be_empty=True) if path.is_file() else ""
        if "PRIVATE KEY" in text or (path.exists() and not path.is_file()):
            raise CommandFailed(f'Cannot write -out="{out}": it is not a file with certificates alone')
        others = [each for each in certificates(text) if not is_of_a_cluster(each)] if text.strip() else []
        with replacing(path, mode=0o644) as file:
            file.write("".join((*others, *found)).encode())
    except (OSError, ValueError) as exc:
        raise CommandFailed(f'Cannot write -out="{out}": {getattr(exc, "strerror", exc)}') from exc
    return say(f"Saved to {out}. CAs of this cluster: {len(found)}, others: {len(others)}")


def _following(parsed: Parsed, environ: Mapping[str, str]) -> API:
    """Return the API, also if the CA file has only the CA of a former secret that the server still lists."""
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - loads the certificate library

    return API(parsed, environ, ca_pems=Authorities().of_server(client_settings(parsed, environ)))


def _keyring(document: Any) -> str:
    servers = [["Node", "Keys (first seals)", "Used in data_dir"]]
    for node in document.get("Nodes") or ():
        held = node.get("Keys") or () if node.get("Announced") else ("unknown",)
        servers.append([str(node.get("Node", "")), ", ".join(held), ", ".join(node.get("Stored") or ()) or "-"])
    keys = [["Key", "Seals", "Removable"]]
    for key in document.get("Keys") or ():
        removable = "yes" if key.get("Removable") else "no: " + "; ".join(key.get("NeededBecause") or ())
        keys.append([str(key.get("ID", "")), str(len(key.get("Seals") or ())), removable])
    text = table(servers) + "\n" + table(keys)
    if any(key.get("Removable") for key in document.get("Keys") or ()):
        text += (
            "No server needs a removable key. Old exports, backups and *.old files may still hold secrets sealed with it: "
            "delete them, too.\n"
        )
    if steps := document.get("BeforeRemoval"):
        text += "\nThe CA of HTTPS changes with the secret.\n" + "".join(f"* {each}\n" for each in steps)
    return text


COMMANDS = (
    Command(
        words="operator autopilot get-config",
        description="Show the limits that decide whether a server is healthy. They follow from the configuration files.",
        flags=api_flags(_FORMAT),
        run=_autopilot,
    ),
    Command(
        words="operator keyring https-ca",
        description="Print the CA of the HTTPS certificates that servers issue with tls.auto. There is one for each listed "
        "cluster secret. It needs no token.",
        example="caserver operator keyring https-ca -out=https-ca.pem",
        flags=api_flags(
            Flag(
                "out",
                "Replace the CAs of tls.auto in this file, which may be that of -ca-file. Others stay.",
                placeholder="path",
            )
        ),
        run=_https_ca,
    ),
    Command(
        words="operator keyring status",
        description="Show the keys of the cluster secret. The output tells which server holds which key, and which keys can be removed.",
        flags=api_flags(_FORMAT),
        run=_keyring_status,
    ),
    Command(
        words="operator raft list-peers",
        description="List the servers and the leader.",
        flags=api_flags(_FORMAT),
        run=_list_peers,
    ),
    Command(
        words="operator raft remove-peer",
        description="Explain how to remove a server. Servers are removed from the peer blocks of the configuration files "
        "while all servers are stopped, so the cluster refuses this command and says what to do.",
        example="caserver operator raft remove-peer -id=ca3",
        flags=api_flags(
            Flag("address", "Raft address of the server.", placeholder="address"),
            Flag("id", "ID of the server, as list-peers shows it."),
        ),
        run=_remove_peer,
    ),
    Command(
        words="operator raft transfer-leader",
        description="Transfer leadership to another server. The default is the one with the most recent log.",
        example="caserver operator raft transfer-leader -id=ca2",
        flags=api_flags(Flag("id", "ID of the new leader, as list-peers shows it.")),
        run=_transfer_leader,
    ),
)
