"""``caserver secret`` and ``cluster https-ca``: the keys of the cluster secret, and the CAs that follow from them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.out_files import output_file
from caserver.cli.files.standard_streams import STANDARD_OUTPUT
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.output import complain, format_flag, show, table
from caserver.cli.printers.results import show_data
from caserver.common.file_types import exists, is_file
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.pem import certificates
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import read_text

if TYPE_CHECKING:
    from caserver.common.answers.servers import Keyring, KeyringKey, KeyringNode

_HOSTS_SHOWN = 20


def _keyring_status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(parsed, following(parsed, environ).ask(Action("read the keyring"), routes.GET_OPERATOR_KEYRING), _keyring)


def _https_ca(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Print the CAs of HTTPS, or save them with ``save_https_ca``."""
    found = following(parsed, environ).ask(Action("read the CA"), routes.GET_STATUS_HTTPS_CA)["Certificates"]
    text = "".join(found)
    if "out" in parsed.given:
        others = save_https_ca(parsed.text("out"), found, _warn_of_replacement)
        text = f"Saved to {parsed.text('out')}. CAs of this cluster: {len(found)}, others: {others}"
    show_data(parsed, {"Certificates": found}, lambda _: text)


def _warn_of_replacement(out: str) -> None:
    complain(
        f"Warning: all former CAs of a cluster in {out} were replaced. That is right after a change of the cluster "
        "secret. Otherwise this server belongs to another cluster: repeat the command with one of your own."
    )


def save_https_ca(out: str, found: Sequence[str], on_replaced: Callable[[str], None] | None = None) -> int:
    """Replace the CAs of tls.auto in a file; return the number of other certificates, which stay.

    ``on_replaced`` gets ``out`` if no former CA of the file is among ``found``, which may then be of another cluster.
    """
    from caserver.pki.ca_list import is_of_a_cluster  # noqa: PLC0415 - help must not load the certificate library

    is_piped = out == STANDARD_OUTPUT
    path = Path(out) if is_piped else Path(out).resolve()
    try:
        text = read_text(path, may_be_empty=True) if is_file(path) and not is_piped else ""
        if "PRIVATE KEY" in text or (exists(path) and not (is_file(path) or is_piped)):
            raise CommandFailed(f'Cannot write -out="{out}": it is not a file with certificates alone')
        present = certificates(text) if text.strip() else []
        others = [each for each in present if not is_of_a_cluster(each)]
        with output_file(path, _has_only_certificates, mode=0o644) as file:
            file.write("".join((*others, *found)).encode())
    except (OSError, ValueError) as exc:
        raise CommandFailed(f'Cannot write -out="{out}": {getattr(exc, "strerror", exc)}') from exc
    if on_replaced and len(others) < len(present) and set(present).isdisjoint(found):
        on_replaced(out)
    return len(others)


def _has_only_certificates(data: bytes) -> bool:
    return not re.sub(rb"-----BEGIN CERTIFICATE-----[\w\s+/=]*-----END CERTIFICATE-----", b"", data).strip()


def following(parsed: Parsed, environ: Mapping[str, str]) -> API:
    """Return the API, also if the CA file has only the CA of a former secret that the server still lists."""
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - help must not load the certificate library

    return API(parsed, environ, cas_of=Authorities().of_server)


def _keyring(document: Keyring) -> str:
    keys, new = document.get("Keys") or (), document.get("NewKeys") or ()
    text = _keys_by_server(document.get("Nodes") or ()) + "\n" + _key_uses(keys, new)
    if _has_removable_key(keys, new):
        text += (
            "No server needs a removable key. Old exports, backups and *.old files may still hold secrets sealed with it. "
            "If that key was stolen, delete them, too.\n"
        )
    if steps := document.get("BeforeRemoval"):
        text += "\nThe CA of HTTPS changes with the secret.\n" + "".join(f"* {each}\n" for each in steps)
    text += hosts_text(document) + older_roots_text(document)
    if step := document.get("NextStep"):
        text += f"\nNext: {step}\n"
    return text


def _keys_by_server(nodes: Sequence[KeyringNode]) -> str:
    rows = [["Node", "Keys (first seals)", "Used in data_dir"]]
    for node in nodes:
        held = (node.get("Keys") or ()) if node.get("Announced") else ("unknown",)
        rows.append([str(node.get("Node", "")), ", ".join(held), ", ".join(node.get("Stored") or ()) or "-"])
    return table(rows)


def _key_uses(keys: Sequence[KeyringKey], new: Sequence[str]) -> str:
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


def _has_removable_key(keys: Sequence[KeyringKey], new: Sequence[str]) -> bool:
    return any(key.get("Removable") and key.get("ID") not in new for key in keys)


def hosts_text(keyring: Keyring) -> str:
    """Return a line for each host that may lack the new CA of HTTPS."""
    hosts = keyring.get("HostsBehind") or ()
    lines = [
        printable(f"    {each['Name'] or each['ID']} ({', '.join(each['Services'])})") for each in hosts[:_HOSTS_SHOWN]
    ]
    if len(hosts) > _HOSTS_SHOWN:
        lines.append(f"    and {len(hosts) - _HOSTS_SHOWN} more: {with_own_flags('caserver secret -format=json')}")
    return "".join(f"{each}\n" for each in lines)


def older_roots_text(keyring: Keyring) -> str:
    """Return a warning if the former secret still leads to a signing key."""
    if not (roots := keyring.get("OlderRoots")):
        return ""
    return (
        f"\nA signing key is older than the secret: root {', '.join(each[:ROOT_ID_SHOWN] for each in roots)}. The former "
        "secret opens it in any old backup or disk.\nIf that secret was stolen, follow `caserver help stolen-server`.\n"
    )


HTTPS_CA = Command(
    words="cluster https-ca",
    description="Print the CA certificate that verifies the HTTPS of the servers. This applies to servers with "
    "tls.auto. There is one CA for each cluster secret in use. The command needs no token.",
    example="caserver cluster https-ca -out=https-ca.pem",
    flags=api_flags(
        Flag(
            "out",
            "Replace the CAs of tls.auto in this file, which may be that of -ca-file. Other certificates in the file stay.",
            placeholder="path",
            kind=Kind.OUTPUT,
        ),
        format_flag("text", "json"),
    ),
    run=_https_ca,
)
COMMANDS = (
    HTTPS_CA,
    Command(
        words="secret",
        description="Show the keys of the cluster secret. The output tells which server holds which key, which "
        "keys can be removed, and the next step of a change.",
        flags=api_flags(format_flag("table", "json")),
        run=_keyring_status,
    ),
)
