"""``caserver jwt`` and ``jwt-issuer``: JWT-SVIDs, and their keys."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Subject, Takes, UsageError
from caserver.cli.frame.own_flags import typable
from caserver.cli.printers.output import format_flag, table, warn
from caserver.cli.printers.results import show_data, with_result
from caserver.pki import cloud_limits
from caserver.remedies import run

if TYPE_CHECKING:
    from caserver.common.answers.jwts import JWT, Issuer, IssuerChange, JWTRequest

_CHANGE = Action("change the issuer")
_FORMAT = format_flag("text", "json")
_ALGORITHMS: Final = ("ES256", "RS256")
_NONE = "none"


def _token(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if len(parsed.arguments) != 1 or not parsed.arguments[0]:
        raise UsageError("name one service")
    if not (audiences := parsed.texts("audience")):
        raise UsageError("name the receiver of the token with -audience")
    request: JWTRequest = {"Service": parsed.arguments[0], "Audiences": audiences, "TTL": parsed.text("ttl") or None}
    signed = API(parsed, environ).ask(Action("get the token"), routes.PUT_CA_JWT, body=request)
    warn([*_cloud_warnings(signed, audiences)])
    show_data(parsed, signed, lambda found: found["Token"])


def _cloud_warnings(signed: JWT, audiences: Sequence[str]) -> Iterator[str]:
    """Yield the limits that a token exceeds, if it has the usual audience of a cloud."""
    header, claims = (json.loads(urlsafe_b64decode(f"{each}==")) for each in signed["Token"].split(".")[:2])
    if "sts.amazonaws.com" in audiences and urlsplit(claims.get("iss", "")).port:
        yield cloud_limits.AWS
    if "api://AzureADTokenExchange" in audiences and header["alg"] != "RS256":
        yield cloud_limits.ENTRA
    is_for_google = any("//iam.googleapis.com/" in each for each in audiences)
    if is_for_google and len(claims["sub"]) > cloud_limits.GOOGLE_SUBJECT_MAX:
        yield cloud_limits.google(claims["sub"])


def _enable(parsed: Parsed, environ: Mapping[str, str]) -> None:
    change: IssuerChange = {}
    url = parsed.text("url")
    if url:
        change["URL"] = "" if url == _NONE else url
    if "ttl" in parsed.given:
        change["TTL"] = parsed.text("ttl")
    if "algorithm" in parsed.given:
        change["Algorithm"] = _algorithm(parsed.text("algorithm"))
    if "rotation-period" in parsed.given:
        change["RotationPeriod"] = parsed.text("rotation-period")
    if "url" in parsed.given and not url:  # perhaps an empty variable of a script
        raise UsageError(f"-url is empty; to remove the URL, give -url={_NONE}")
    _report(parsed, API(parsed, environ).ask(_CHANGE, routes.PUT_CA_JWT_ISSUER, body=change), "JWT-SVIDs are on.")


def _algorithm(given: str) -> Literal["ES256", "RS256"]:
    for algorithm in _ALGORITHMS:
        if given == algorithm:
            return algorithm
    raise UsageError(f'invalid value "{given}" for -algorithm: use ES256 or RS256')


def _disable(parsed: Parsed, environ: Mapping[str, str]) -> None:
    api = API(parsed, environ)
    warnings = []
    with suppress(CallFailed):  # the change reports its own error
        warnings = _loss_of_settings(api.ask(None, routes.GET_CA_JWT_ISSUER, query={"stale": ""}))
    issuer = api.ask(_CHANGE, routes.DELETE_CA_JWT_ISSUER)
    warn(warnings)
    _report(parsed, issuer)


def _loss_of_settings(issuer: Issuer) -> list[str]:
    """Return a warning if verifiers depend on settings that a plain ``enable`` would not bring back."""
    if not issuer["Enabled"] or not (issuer["URL"] or issuer["Algorithm"] != _ALGORITHMS[0]):
        return []
    settings = {
        "url": issuer["URL"] or _NONE,
        "algorithm": issuer["Algorithm"],
        "ttl": issuer["TTL"],
        "rotation-period": issuer["RotationPeriod"],
    }
    again = run("jwt-issuer enable", *(f"-{flag}={value}" for flag, value in settings.items()), to="get them back")
    return [f"the settings of the issuer are erased; {typable(again)}"]


def _rotate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    query = {"force": "true"} if parsed.switch("force") else {}
    _report(
        parsed,
        API(parsed, environ).ask(_CHANGE, routes.PUT_CA_JWT_ISSUER_ROTATE, query=query),
        "The next key now signs.",
    )


def _status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    _report(parsed, API(parsed, environ).ask(Action("read the issuer"), routes.GET_CA_JWT_ISSUER))


def _report(parsed: Parsed, issuer: Issuer, result: str = "") -> None:
    warn(issuer["Warnings"])
    show_data(parsed, issuer, lambda found: with_result(_text(found), result) if result else _text(found))


def _text(issuer: Issuer) -> str:
    if not issuer["Enabled"]:
        return "JWT-SVIDs are off."
    settings = [
        ("Issuer URL:", issuer["URL"] or "none, so there is no OIDC discovery"),
        ("Tokens:", f"{issuer['Algorithm']}, valid for {issuer['TTL']}"),
        ("Rotation:", f"every {issuer['RotationPeriod']}, next at {issuer['NextRotationAt'] or '-'}"),
    ]
    keys = [("Key", "Role", "Since"), *((each["ID"], each["Role"], each["Since"]) for each in issuer["Keys"])]
    return f"{table(settings)}\n{table(keys)}"


COMMANDS = (
    Command(
        words="jwt",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Print a JWT-SVID, a short-lived token that identifies a service. The command needs the same "
        "permission as `caserver cert`. Anybody who has the token can use it until it expires.",
        example="caserver jwt web -audience=billing",
        subject=Subject(
            "SERVICE", "the name of the service", see="`caserver jwt-issuer -h` has the commands for keys and settings."
        ),
        flags=api_flags(
            Flag(
                "audience",
                "Receiver of the token; required. If a token has several receivers, each can pose as the service to the others.",
                Takes.VALUES,
                "name",
                kind=Kind.AUDIENCE,
            ),
            Flag(
                "ttl",
                "A shorter life than that of the issuer, which is 5m by default.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            _FORMAT,
        ),
        run=_token,
    ),
    Command(
        words="jwt-issuer enable",
        description="Turn JWT-SVIDs on, or change their settings. Settings without a flag stay as they are. The signing key "
        "is sealed on the servers; it is never in Vault or an HSM.",
        example="caserver jwt-issuer enable -url=https://id.example.org",
        flags=api_flags(
            Flag(
                "url",
                f"Issuer URL, under which verifiers reach OIDC discovery; or `{_NONE}`.",
                placeholder="url",
                kind=Kind.URL,
            ),
            Flag("ttl", "Life of a token: 10s to 1h. The default is 5m.", placeholder="duration", kind=Kind.DURATION),
            Flag(
                "algorithm",
                "ES256, the default, or RS256. A change takes five minutes.",
                placeholder="name",
                kind=Kind.WORD,
            ),
            Flag(
                "rotation-period",
                "Time for which a key signs: 1h to 8760h. The default is 24h.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            _FORMAT,
        ),
        run=_enable,
    ),
    Command(
        words="jwt-issuer disable",
        description="Turn JWT-SVIDs off. This erases keys and settings, and so ends all tokens.",
        flags=api_flags(_FORMAT),
        run=_disable,
    ),
    Command(
        words="jwt-issuer rotate",
        description="Sign JWT-SVIDs with the next key from now on. Tokens of the former key stay valid, so after a theft use "
        "`caserver revoke -all`.",
        flags=api_flags(Flag("force", "Rotate even if verifiers may lack the next key.", Takes.NOTHING), _FORMAT),
        run=_rotate,
    ),
    Command(
        words="jwt-issuer",
        description="Show the settings and the keys of JWT-SVIDs.",
        flags=api_flags(_FORMAT),
        run=_status,
    ),
)
