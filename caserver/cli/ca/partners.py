"""``caserver partners``: federation with other trust domains."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.partner_sources import source_lines
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import DETAILED, Listing, by_name, relative, show_list
from caserver.cli.printers.output import as_json, format_flag, say, server_now, table, warn
from caserver.cli.printers.results import show_data, with_result
from caserver.pki import omitted_roots

if TYPE_CHECKING:
    from caserver.common.answers.federation import Partner, PartnerChange, PartnerRequest, PartnerResult, Partners

_FORMAT = format_flag("text", "json")
_NONE = "none"
_PROFILES: Final = ("https_web", "https_spiffe", "file")
_TEXTS: Mapping[str, Literal["TrustDomain", "URL", "EndpointID"]] = {
    "trust-domain": "TrustDomain",
    "url": "URL",
    "endpoint-id": "EndpointID",
}
_FILES: Mapping[str, Literal["Bundle", "EndpointCA"]] = {"bundle": "Bundle", "endpoint-ca": "EndpointCA"}


def _string(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.ca.partner_self import print_string  # noqa: PLC0415 - `partners` is a daily command

    print_string(parsed, environ)


def _export(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ).send(Action("read the bundle"), routes.GET_WELL_KNOWN_SPIFFE_BUNDLE)
    if omitted := answer.headers.get(omitted_roots.HEADER):
        warn([omitted_roots.omission(omitted.split(","))])
    say(as_json(routes.GET_WELL_KNOWN_SPIFFE_BUNDLE.decode(answer)))


def _add(parsed: Parsed, environ: Mapping[str, str]) -> None:
    document = _source(parsed)
    if len(parsed.arguments) > 1 or bool(parsed.arguments) == bool(document):
        raise UsageError("give the partner string of another caserver, or -trust-domain with -profile and its flags")
    if document and not ("TrustDomain" in document and document.get("Profile")):
        raise UsageError(f"give -trust-domain, and -profile with one of {', '.join(_PROFILES)}")
    if "service" not in parsed.given and not parsed.switch("replace"):
        raise UsageError("name the services that get the bundle with -service")
    for word in parsed.arguments:
        if not word.startswith("@") and "caserver-partner" not in word.lower():
            raise UsageError("this is no partner string; for a file, write @FILE")
        document["String"] = text_of(word[1:], "file") if word.startswith("@") else word
    document["Services"] = _services(parsed)
    document["Replace"] = parsed.switch("replace")
    _report(
        parsed, API(parsed, environ).ask(Action("add the partner"), routes.PUT_CA_PARTNERS, body=document), _added_text
    )


def _source(parsed: Parsed) -> PartnerRequest:
    """Return the members for the flags that describe a partner without a string. An unknown profile is None."""
    source: PartnerRequest = {}
    if given := parsed.text("profile"):
        source["Profile"] = next((profile for profile in _PROFILES if profile == given), None)
    for flag, text_member in _TEXTS.items():
        if text := parsed.text(flag):
            source[text_member] = text
    for flag, file_member in _FILES.items():
        if file := parsed.text(flag):
            source[file_member] = text_of(file, f"-{flag}", may_be_der=True)
    return source


def _set(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if "service" not in parsed.given:
        raise UsageError("name the services that get the bundle with -service")
    route = routes.PUT_CA_PARTNER_BY_DOMAIN.of(_domain(parsed))
    change: PartnerChange = {"Services": _services(parsed) or []}
    _report(parsed, API(parsed, environ).ask(Action("change the partner"), route, body=change), _services_text)


def _remove(parsed: Parsed, environ: Mapping[str, str]) -> None:
    route = routes.DELETE_CA_PARTNER_BY_DOMAIN.of(_domain(parsed))
    _report(parsed, API(parsed, environ).ask(Action("remove the partner"), route))


def _list(parsed: Parsed, environ: Mapping[str, str]) -> None:
    api = API(parsed, environ)
    answer = api.send(Action("list the partners"), routes.GET_CA_PARTNERS)
    listed = routes.GET_CA_PARTNERS.decode(answer)
    show_list(
        parsed, listed, partial(_details, api), lambda found: _listing(found["Partners"], server_now(answer.headers))
    )


def _details(api: API, listed: Partners) -> str:
    if not listed["Partners"]:
        return "There is no partner."
    from caserver.cli.ca.partner_self import own_source_lines  # noqa: PLC0415 - as above

    sources = [(partner["TrustDomain"], source_lines(partner)) for partner in listed["Partners"]]
    sources.append(("This cluster", own_source_lines(api, listed["String"])))
    blocks = ("\n  ".join((f"{name}:", *lines)) for name, lines in sources)
    return "\n".join((_text(listed["Partners"]).rstrip("\n"), "", *blocks))


def _listing(partners: list[Partner], now: datetime | None) -> Listing:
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
    errors += [f"If that lasts, get the remedy with: {with_own_flags('caserver doctor')}"] if errors else []
    return Listing(
        ("Trust Domain", "Services", "State", "Fetched", "Trusts Us"),
        by_name(rows),
        "There is no partner. See how to add one with: caserver partners add -h",
        [*errors, "`caserver partners -detailed` shows addresses and fingerprints."] if partners else [],
        prose=("Services",),
    )


def _trust(partner: Partner) -> str:
    return ", ".join(partner["Behind"]) or {True: "yes", False: "no", None: "unknown"}[partner["TrustsUs"]]


def _problem(partner: Partner) -> str:
    return f"Problem of the last fetch from {partner['TrustDomain']}: {partner['Error']}"


def _services(parsed: Parsed) -> list[str] | None:
    names = [each.strip() for text in parsed.texts("service") for each in text.split(",")]
    if "" in names or (_NONE in names and len(names) > 1):  # perhaps an empty variable of a script
        raise UsageError(
            f"-service has an empty value, or {_NONE} beside others; for no service, give -service={_NONE}"
        )
    return [] if names == [_NONE] else names or None


def _domain(parsed: Parsed) -> str:
    if len(parsed.arguments) != 1 or not parsed.arguments[0]:
        raise UsageError("name one trust domain")
    return parsed.arguments[0].lower().removeprefix("spiffe://")


def _report(
    parsed: Parsed, result: PartnerResult, text: Callable[[Partner], str] = lambda partner: _text([partner])
) -> None:
    warn(result["Warnings"])
    show_data(parsed, result, lambda found: text(found["Partner"]) if "Partner" in found else "Partner removed.")


def _added_text(partner: Partner) -> str:
    return with_result(_text([partner]), f"{partner['TrustDomain']} is now a partner.")


def _services_text(partner: Partner) -> str:
    return f"Services that get the bundle of {partner['TrustDomain']}: {', '.join(partner['Services']) or _NONE}"


def _text(partners: Iterable[Partner]) -> str:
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
