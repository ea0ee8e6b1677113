"""Describes this cluster to its partners: its partner string, addresses and fingerprints."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from caserver.cli.ca.partner_sources import lines_of
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.results import show_data
from caserver.common.join_string import is_server
from caserver.pki.ca_list import fingerprint
from caserver.pki.partner_string import parse_partner


def print_string(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Print the partner string, with the servers of the flags if there are any."""
    servers = tuple(parsed.texts("server"))
    if wrong := [each for each in servers if not is_server(each)]:
        raise UsageError(f'invalid -server "{wrong[0]}": give the host and port of HTTPS, such as ca.example.com:8501')
    text = API(parsed, environ).ask(Action("read the partner string"), routes.GET_CA_PARTNERS)["String"]
    if not text:
        raise CommandFailed(
            "This server has no HTTPS, so no partner can reach it\nSet tls { auto = true } on every server"
        )
    text = str(replace(parse_partner(text), servers=servers)) if servers else text
    show_data(parsed, {"String": text}, lambda _: text)


def own_source_lines(api: API, string: str) -> list[str]:
    """Describe this cluster as its partners should see it. Without HTTPS, its partner ``string`` is empty."""
    roots = api.ask(Action("read the roots"), routes.GET_CA_ROOTS)["Roots"]
    digests = [fingerprint(root["RootCert"]) for root in roots]
    if not string:
        return lines_of(urls=(), https_cas=(), roots=digests)
    own = parse_partner(string)
    return lines_of(urls=[f"https://{server}" for server in own.servers], https_cas=own.fingerprints, roots=digests)
