"""``caserver partners``: federation with other trust domains."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any
from urllib.parse import quote

from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.partner_sources import source_lines
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import DETAILED, Listing, by_name, relative, show_list
from caserver.cli.printers.output import as_json, emit, format_flag, server_now, table, warn
from caserver.cli.printers.results import show_data
from caserver.pki import omitted_roots

_PARTNERS = "/v1/connect/ca/partners"
_FORMAT = format_flag("text", "json")
_NONE = "none"
_PROFILES = ("https_web", "https_spiffe", "file")
_TEXTS = {"trust-domain": "TrustDomain", "profile": "Profile", "url": "URL", "endpoint-id": "EndpointID"}
_FILES = {"bundle": "Bundle", "endpoint-ca": "EndpointCA"}


def _string(parsed: Parsed, environ: Mapping[str, str]) -> None:
    # Imported here because they load slowly.
    from msgspec.structs import replace  # noqa: PLC0415

    from caserver.common.join_string import is_server  # noqa: PLC0415
    from caserver.pki.partner_string import parse_partner  # noqa: PLC0415

    servers = tuple(parsed.texts("server"))
    if wrong := [each for each in servers if not is_server(each)]:
        raise UsageError(f'invalid -server "{wrong[0]}": give the host and port of HTTPS, such as ca.example.com:8501')
    text = API(parsed, environ).get("Error reading the partner string", _PARTNERS)["String"]
    if not text:
        raise CommandFailed(
            "This server has no HTTPS, so no partner can reach it\nSet tls { auto = true } on every server"
        )
    text = str(replace(parse_partner(text), servers=servers)) if servers else text
    show_data(parsed, {"String": text}, lambda _: text)


def _export(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ).call("Error reading the bundle", "GET", "/.well-known/spiffe-bundle")
    emit(as_json(answer.json()))
    if omitted := answer.headers.get(omitted_roots.HEADER):
        warn([omitted_roots.omission(omitted.split(","))])


def _add(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document: dict[str, object] = {name: parsed.text(flag) for flag, name in _TEXTS.items() if parsed.text(flag)}
    for flag, name in _FILES.items():
        document |= {name: text_of(parsed.text(flag), f"-{flag}", may_be_der=True)} if parsed.text(flag) else {}
    if len(parsed.arguments) > 1 or bool(parsed.arguments) == bool(document):
        raise UsageError("give the partner string of another caserver, or -trust-domain with -profile and its flags")
    if document and not ("TrustDomain" in document and document.get("Profile") in _PROFILES):
        raise UsageError(f"give -trust-domain, and -profile with one of {', '.join(_PROFILES)}")
    if "service" not in parsed.given and not parsed.switch("replace"):
        raise UsageError("name the services that get the bundle with -service")
    for word in parsed.arguments:
        if not word.startswith("@") and "caserver-partner" not in word.lower():
            raise UsageError("this is no partner string; for a file, write @FILE")
        document["String"] = text_of(word[1:], "file") if word.startswith("@") else word
    document |= {"Services": _services(parsed), "Replace": parsed.switch("replace")}
    answer = API(parsed, environ).call("Error adding the partner", "PUT", _PARTNERS, body=json.dumps(document).encode())
    _report(parsed, answer.json())


def _set(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if "service" not in parsed.given:
        raise UsageError("name the services that get the bundle with -service")
    path, body = _path(parsed), json.dumps({"Services": _services(parsed)}).encode()
    _report(
        parsed, API(parsed, environ).call("Error changing the partner", "PUT", path, body=body).json(), _services_text
    )


def _remove(parsed: Parsed, environ: Mapping[str, str]) -> None:
    path = _path(parsed)
    _report(parsed, API(parsed, environ).call("Error removing the partner", "DELETE", path).json())


def _list(parsed: Parsed, environ: Mapping[str, str]) -> None:
    api = API(parsed, environ)

    def as_text(found: Any) -> str:
        if not found["Partners"]:
            return "There is no partner."
        sources = [(each["TrustDomain"], each) for each in found["Partners"]] + [("This cluster", _own(api, found))]
        blocks = ("\n  ".join((f"{name}:", *source_lines(each))) for name, each in sources)
        return "\n".join((_text(found["Partners"]).rstrip("\n"), "", *blocks))

    answer = api.call("Error listing the partners", "GET", _PARTNERS)
    show_list(parsed, answer.json(), as_text, lambda found: _listing(found["Partners"], server_now(answer.headers)))


def _listing(partners: list[Any], now: datetime | None) -> Listing:
    rows = (
        (
            each["TrustDomain"],
            ", ".join(each["Services"]),
            paint("failing", Colour.BAD) if each["Error"] else paint("ok", Colour.GOOD),
            relative(each["FetchedAt"], now),
            _trust(each),
        )
        for each in partners
    )
    errors = [_problem(each) for each in partners if each["Error"]]
    return Listing(
        ("Trust Domain", "Services", "State", "Fetched", "Trusts Us"),
        by_name(rows),
        "There is no partner. Add one with: caserver partners add -service=NAME @FILE",
        [*errors, "`caserver partners -detailed` shows addresses and fingerprints."] if partners else [],
        prose=("Services",),
    )


def _trust(partner: Any) -> str:
    return ", ".join(partner["Behind"]) or {True: "yes", False: "no", None: "unknown"}[partner["TrustsUs"]]


def _problem(partner: Any) -> str:
    return f"Problem of the last fetch from {partner['TrustDomain']}: {partner['Error']}"


def _own(api: API, listed: Any) -> dict[str, Any]:
    """Describe this cluster as its partners should see it."""
    from caserver.pki.ca_list import fingerprint  # noqa: PLC0415 - as above
    from caserver.pki.partner_string import parse_partner  # noqa: PLC0415

    roots = api.get("Error reading the roots", "/v1/connect/ca/roots")["Roots"]
    own = parse_partner(listed["String"]) if listed["String"] else None
    return {
        "URLs": [f"https://{each}" for each in own.servers] if own else [],
        "Fingerprints": own.fingerprints if own else (),
        "Roots": [fingerprint(each["RootCert"]) for each in roots],
    }


def _services(parsed: Parsed) -> list[str] | None:
    names = [each.strip() for text in parsed.texts("service") for each in text.split(",")]
    if "" in names or (_NONE in names and len(names) > 1):  # perhaps an empty variable of a script
        raise UsageError(
            f"-service has an empty value, or {_NONE} beside others; for no service, give -service={_NONE}"
        )
    return [] if names == [_NONE] else names or None


def _path(parsed: Parsed) -> str:
    if len(parsed.arguments) != 1 or not parsed.arguments[0]:
        raise UsageError("name one trust domain")
    domain = parsed.arguments[0].lower().removeprefix("spiffe://")
    return f"/v1/connect/ca/partner/{quote(domain, safe='', errors='surrogateescape')}"


def _report(parsed: Parsed, result: Any, text: Callable[[Any], str] = lambda partner: _text([partner])) -> None:
    show_data(parsed, result, lambda found: text(found["Partner"]) if "Partner" in found else "Partner removed.")
    warn(result["Warnings"])


def _services_text(partner: Any) -> str:
    return f"Services that get the bundle of {partner['TrustDomain']}: {', '.join(partner['Services']) or _NONE}"


def _text(partners: Iterable[Any]) -> str:
    rows, errors = [("Trust Domain", "Profile", "Roots", "JWT Keys", "Fetched", "Trusts Us", "Services")], ""
    for each in partners:
        counts = str(len(each["Roots"])), str(len(each["JWTKeyIDs"]))
        services = ", ".join(each["Services"]) or "-"
        rows.append((each["TrustDomain"], each["Profile"], *counts, each["FetchedAt"] or "-", _trust(each), services))
        errors += f"\n{_problem(each)}" if each["Error"] else ""
    return table(rows) + errors


_SERVICE = Flag(
    "service", f"Service that gets the bundle. Name all, or `{_NONE}`.", Takes.VALUES, "name", kind=Kind.SERVICE
)

COMMANDS = (
    Command(
        words="partners string",
        description="Print the partner string of this cluster. Another caserver gives the string to `caserver partners add`. The string contains no secret.",
        flags=api_flags(
            Flag(
                "server",
                "Host and port at which the partner reaches HTTPS, in place of the servers.",
                Takes.VALUES,
                "address",
                kind=Kind.ADDRESS,
            ),
            _FORMAT,
        ),
        run=_string,
    ),
    Command(
        words="partners export",
        description="Print the SPIFFE bundle of this cluster. Use it for a partner that cannot fetch the bundle, and reads it from a file.",
        flags=api_flags(format_flag("json")),
        run=_export,
    ),
    Command(
        words="partners add",
        usage="[options] [<partner string> | @<file>]",
        arguments=Kind.CONTENT,
        description="Let some services accept the identities of another trust domain. Give the string of another caserver, "
        "or the flags of a SPIFFE bundle endpoint or a file. Check that source: anybody who can change it decides which callers the services accept.",
        example="caserver partners add -service=web @eu.partner",
        flags=api_flags(
            _SERVICE,
            Flag(
                "trust-domain", "Trust domain of a partner without a string.", Takes.ONE, "name", kind=Kind.TRUST_DOMAIN
            ),
            Flag("profile", f"Source of its bundle: {', '.join(_PROFILES)}.", Takes.ONE, "name", kind=Kind.WORD),
            Flag("url", "URL of its bundle endpoint.", Takes.ONE, "url", kind=Kind.URL),
            Flag(
                "bundle",
                "Its SPIFFE bundle, or its roots. With https_spiffe, this verifies the first fetch.",
                Takes.ONE,
                "file",
                kind=Kind.READ,
            ),
            Flag(
                "endpoint-id",
                "With https_spiffe: the SPIFFE ID of the endpoint's server.",
                Takes.ONE,
                "id",
                kind=Kind.URL,
            ),
            Flag(
                "endpoint-ca",
                "CAs that verify the endpoint, in place of public ones or a bundle.",
                Takes.ONE,
                "file",
                kind=Kind.READ,
            ),
            Flag("replace", "Replace the source of a partner. Without -service, its services stay.", Takes.NOTHING),
            _FORMAT,
        ),
        run=_add,
    ),
    Command(
        words="partners set",
        usage="[options] <trust domain>",
        arguments=Kind.TRUST_DOMAIN,
        description="Name the services that accept the identities of a partner. Name all of them, because the new list replaces the former list.",
        example="caserver partners set -service=web -service=api eu.example.org",
        flags=api_flags(_SERVICE, _FORMAT),
        run=_set,
    ),
    Command(
        words="partners remove",
        usage="[options] <trust domain>",
        arguments=Kind.TRUST_DOMAIN,
        description="Remove a partner, so that all services refuse its identities. A restore does not bring the partner back.",
        example="caserver partners remove eu.example.org",
        flags=api_flags(_FORMAT),
        run=_remove,
    ),
    Command(
        words="partners",
        description="List the other trust domains that services of this cluster accept. The long form also shows "
        "addresses and fingerprints. To verify them, compare them with the block `This cluster` in the partner's own list.",
        flags=api_flags(DETAILED, _FORMAT),
        run=_list,
    ),
)
