"""``caserver config``, ``roots``, ``cert`` and ``sign``. ``change`` has the commands that change the CA."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.ca.leaf_output import refuse_occupied, write_leaf
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, UsageError
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import DETAILED, Listing, show_list
from caserver.cli.printers.output import as_json, escaped, format_flag, left, say, server_now, table
from caserver.cli.printers.results import show_data
from caserver.client import Answer
from caserver.common.text import pem
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import Unreadable, read_text
from caserver.pki.dns_names import is_label

if TYPE_CHECKING:
    from caserver.common.answers.ca import Leaf, Root, Roots, SignRequest

# The fields that Consul's client sends and prints, in its order.
TOP_LEVEL: Mapping[str, object] = {
    "Provider": "",
    "Config": None,
    "State": None,
    "CreateIndex": 0,
    "ModifyIndex": 0,
}
_BY_HAND = "Nothing renews this leaf."
FORCE = "ForceWithoutCrossSigning"


def _get_config(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document = API(parsed, environ).ask(Action("read CA configuration"), routes.GET_CA_CONFIGURATION)
    # Without ForceWithoutCrossSigning, like Consul's client: it is for one rotation, not for the next `caserver config replace`.
    say(as_json({key: dict(document).get(key, default) for key, default in TOP_LEVEL.items()}, indent="\t"))


def text_of(name: str, what: str, *, may_be_der: bool = False) -> str:
    """Return the text of the file that a flag or argument names."""
    try:
        return read_text(Path(name), may_be_der=may_be_der)
    except Unreadable as exc:
        if exc.errno is None:
            raise ActionFailed(Action("parse {what}", what=what), exc) from exc
        remedy = "\nTo read standard input, name the file /dev/stdin" if name == "-" else ""
        reason = f"{str(exc.strerror).lower()}{remedy}"
        raise CommandFailed(
            Phrase("Cannot read {what}: {file}: {reason}", what=what, file=name, reason=reason)
        ) from exc


def _roots(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ).send(Action("read CA roots"), routes.GET_CA_ROOTS)
    document = routes.GET_CA_ROOTS.decode(answer)
    if parsed.text("format") == "pem":
        say("".join(_ended(root["RootCert"]) for root in document.get("Roots") or ()))
    else:
        show_list(parsed, document, lambda _: _root_table(document, answer), lambda found: _listing(found, answer))


def _listing(document: Roots, answer: Answer) -> Listing:
    now, roots = server_now(answer.headers), document.get("Roots") or ()
    rows = [
        (
            root["ID"][:ROOT_ID_SHOWN],
            paint("active", Colour.GOOD) if root["Active"] else "former",
            f"{root['PrivateKeyType']} {root['PrivateKeyBits']}",
            root["NotAfter"].partition("T")[0],
            left(root["NotAfter"], now),
        )
        for root in sorted(roots, key=lambda each: (not each["Active"], -each["CreateIndex"]))
    ]
    return Listing(
        ("ID", "State", "Key", "Expires", "Left"),
        rows,
        f"The CA has no root yet. Find out why with: {with_own_flags('caserver doctor')}",
        [
            f"Trust domain: {document['TrustDomain']}",
            f"To export the certificates: {with_own_flags('caserver roots -format=pem')} > roots.pem",
        ]
        if rows
        else [],
    )


def _root_table(document: Roots, answer: Answer) -> str:
    now = server_now(answer.headers)
    rows = [["ID", "Active", "Key", "Not After", "Left", "Cross-signed"]]
    roots = sorted(document.get("Roots") or (), key=lambda each: not each.get("Active"))
    own = {pem for root in roots for pem in _own_intermediates(root)}
    for root in roots:
        key = f"{root.get('PrivateKeyType', '')} {root.get('PrivateKeyBits', '')}"
        not_after = str(root.get("NotAfter", ""))
        cross_signed = str(sum(pem not in own for pem in root.get("IntermediateCerts") or ()))
        active = "true" if root.get("Active") else "false"
        rows.append([str(root.get("ID", "")), active, key, not_after, left(not_after, now), cross_signed])
    return f"Trust domain: {escaped(document.get('TrustDomain', ''))}\n\n{table(rows)}"


def _own_intermediates(root: Root) -> list[str]:
    """Return the certificates below a root. They come before the first cross-signed one, which has the key of the root."""
    intermediates = root.get("IntermediateCerts")
    if not intermediates:
        return []
    from caserver.pki.outline import outline  # noqa: PLC0415 - the daily commands here need no certificate library

    try:
        key = outline(root["RootCert"]).public_key
        return list(takewhile(lambda each: outline(each).public_key != key, intermediates))
    except ValueError:
        return []


def get_leaf(parsed: Parsed, environ: Mapping[str, str], *, tell: Callable[[str], None] = say) -> None:
    """Get the leaf and the key of a service."""
    if len(parsed.arguments) != 1:
        raise UsageError("name one service, as in: caserver cert web")
    route = routes.GET_AGENT_CA_LEAF_BY_SERVICE.of(parsed.arguments[0])
    answer = API(parsed, environ).send(Action("get the leaf certificate"), route)
    leaf = route.decode(answer)
    _save(parsed, leaf)
    _print_leaf(parsed, leaf, answer, tell)


def sign(parsed: Parsed, environ: Mapping[str, str], *, tell: Callable[[str], None] = say) -> None:
    """Get a leaf for the CSR in a file."""
    name = parsed.text("csr-file") or (parsed.arguments[0] if parsed.arguments else "")
    if not name:
        raise UsageError(Phrase("The flag -csr-file is missing"))
    if len({*parsed.arguments, name} - {"true"}) > 1:  # as in `-stale true`
        raise UsageError("give one CSR; run the command once for each file")
    try:  # a private key in the same file must not be sent
        csr = pem.only(text_of(name, "CSR file", may_be_der=True), pem.REQUEST_LABELS, "CSR").pem
    except ValueError as exc:
        raise ActionFailed(Action("read CSR file"), f"{name}: {exc}; give one CSR in PEM") from exc
    request: SignRequest = {"CSR": csr}
    if "service" in parsed.given:
        request["Service"] = parsed.text("service")
    if "ttl" in parsed.given:
        request["TTL"] = parsed.text("ttl")
    route = routes.PUT_CA_SIGN
    body = route.encode(request) if len(request) > 1 else csr.encode()
    answer = API(parsed, environ).call(Action("sign the certificate request"), route.method, route.path, body=body)
    leaf = route.decode(answer)
    if isinstance(leaf, list):
        raise CommandFailed("The server has answered one CSR with a list; check the address of the server")
    _save(parsed, leaf)
    _print_leaf(parsed, leaf, answer, tell)


def _pems(leaf: Leaf) -> tuple[str, str]:
    """Return the certificate with its chain, and the private key. The leaf of a CSR has no key."""
    return _ended(leaf.get("CertPEM", "")), _ended(leaf.get("PrivateKeyPEM", ""))


def _save(parsed: Parsed, leaf: Leaf) -> None:
    certificate, key = _pems(leaf)
    for flag in ("cert-out", "key-out"):
        refuse_occupied(parsed.text(flag), leaf.get("Service", ""))
    write_leaf(parsed.text("cert-out"), parsed.text("key-out"), certificate.encode(), key.encode())


def _print_leaf(parsed: Parsed, leaf: Leaf, answer: Answer, tell: Callable[[str], None]) -> None:
    """Print a leaf as a table, as JSON or in PEM. ``tell`` prints the advice below a table."""
    if parsed.text("format") == "pem":
        say("".join(_pems(leaf)))
    else:
        show_data(parsed, leaf, lambda _: _leaf_table(leaf, answer))
    if parsed.text("format") == "table":
        tell(f"\n{_BY_HAND}\n{_files_text(parsed, leaf)}")


def _files_text(parsed: Parsed, leaf: Leaf) -> str:
    """Say which files were written, or how to get some."""
    files = {"certificate": parsed.text("cert-out"), "private key": parsed.text("key-out")}
    if saved := [f"the {what} to {file}" for what, file in files.items() if file]:
        return printable(f"Saved {' and '.join(saved)}.")
    name = re.sub(r"[^\w.-]", "_", leaf["Service"])
    flags = f"-cert-out={name}.crt" + (f" -key-out={name}.key" if leaf.get("PrivateKeyPEM") else "")
    return f"No file was written. To save the files, repeat the command with: {flags}"


def _leaf_table(document: Leaf, answer: Answer) -> str:
    not_after, count = str(document.get("ValidBefore", "")), document.get("CertPEM", "").count("BEGIN CERTIFICATE")
    rows = [
        ["Service", str(document.get("Service", ""))],
        ["URI", str(document.get("ServiceURI", ""))],
        *_name_rows(document.get("CertPEM", ""), str(document.get("Service", ""))),
        ["Serial", str(document.get("SerialNumber", ""))],
        ["Not Before", str(document.get("ValidAfter", ""))],
        ["Not After", not_after],
        ["Left", left(not_after, server_now(answer.headers))],
        ["Chain", f"{count} certificate{'' if count == 1 else 's'} (-format=pem shows the chain)"],
    ]
    return table(rows)


def _name_rows(chain: str, service: str) -> list[list[str]]:
    """Return rows for the DNS names, addresses and subject that a leaf has."""
    from caserver.pki.outline import outline  # noqa: PLC0415 - as above

    try:
        leaf = outline(chain)
    except ValueError:
        return []
    others = ", ".join(leaf.host_names)
    if not (others or is_label(service)):
        others = "none; LeafDNSNames needs a service name of lower-case letters, digits and hyphens"
    return [row for row in (["Names", others], ["Subject", leaf.subject]) if row[1]]


def _ended(pem: str) -> str:
    return pem if not pem or pem.endswith("\n") else pem + "\n"


_FORMAT = format_flag("table", "json", "pem")
_CERT_OUT = Flag("cert-out", "File for the certificate and its chain.", placeholder="file", kind=Kind.OUTPUT)

CERT = Command(
    words="cert",
    usage="[options] <service>",
    arguments=Kind.SERVICE,
    description="Get the certificate and private key of a service.\n\n"
    "The files replace a former leaf and its key. Anything else there is renamed to FILE.kept-1, with a warning.",
    example="caserver cert web -cert-out=web.crt -key-out=web.key",
    subject=Subject(
        "SERVICE", "the name of the service", see="`caserver services` lists the services and their certificates."
    ),
    flags=api_flags(
        _FORMAT,
        _CERT_OUT,
        Flag("key-out", "File for the private key; only its owner can read it.", placeholder="file", kind=Kind.OUTPUT),
    ),
    run=get_leaf,
)
SIGN = Command(
    words="sign",
    usage="[options] [FILE]",
    arguments=Kind.READ,
    description="Sign a certificate signing request (CSR). FILE is the request. The private key stays where it was created.",
    example="caserver sign web.csr -cert-out=web.crt",
    flags=api_flags(
        Flag("csr-file", "The certificate signing request, in PEM.", placeholder="file", kind=Kind.READ),
        Flag(
            "service",
            "Service of the leaf. The request then needs no names.",
            placeholder="name",
            kind=Kind.SERVICE,
        ),
        Flag(
            "ttl",
            "Shorter lifetime than the service has: at least 10m.",
            placeholder="duration",
            kind=Kind.DURATION,
        ),
        _FORMAT,
        _CERT_OUT,
    ),
    run=sign,
)
COMMANDS = (
    Command(
        words="config",
        description="Show the CA configuration. The output is JSON, and is valid input for `caserver config replace`.",
        example="caserver config > ca.json",
        flags=api_flags(format_flag("json")),
        run=_get_config,
    ),
    Command(
        words="roots",
        description="List or export the root CA certificates. Together they are the trust bundle: every root whose leaves may be in use.",
        example="caserver roots -format=pem > roots.pem",
        flags=api_flags(DETAILED, _FORMAT),
        run=_roots,
    ),
    CERT,
    SIGN,
)
