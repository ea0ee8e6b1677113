"""Auth methods of type `jwt`: check their configuration, and the claims of a JWT whose signature is verified. Pure functions.

Times are checked as in Consul: 60 s of clock skew are allowed, and a JWT without `exp` counts for 150 s.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from urllib.parse import urlsplit

import msgspec

from caserver.common.text import forms
from caserver.common.text.pem import NO_PEM, TEXT_NOT_PATH, has_certificate, is_path, without_keys
from caserver.common.text.quoting import first_few, printable
from caserver.errors import InvalidRequest
from caserver.pki.certificates import certificates_fault
from caserver.pki.jws import ALGORITHMS, NotVerified, VerifyingKey, keys_of_pem, keys_of_set, public_set
from caserver.server.acl.selector import Values
from caserver.server.config.addresses import is_loopback
from caserver.server.state.stored.login import JWTConfig, parts_of

KEYS_MAX = 10  # PEM keys of one method; every one may be tried for a forged JWT
VALUE_MAX = 1000  # characters of a claim that rules can read
_INTEGER_MAX = 2**63
_CLOCK_SKEW, _MISSING_TIME = 60.0, 150.0  # seconds
_SECONDS_MAX = 1e11  # a later time is probably in milliseconds
_INVALID = "Invalid Auth Method: "
JWT = "jwt"
ONLY_JWT = (
    f"{_INVALID}Type should be one of: [{JWT}]\nFor service accounts of Kubernetes use {JWT} with the public keys of the "
    "cluster; see `caserver help logins`."
)

_keys_of_pem = lru_cache(256)(keys_of_pem)  # reading a key takes as long as verifying a signature


@lru_cache(256)
def _keys_of_set(document: bytes) -> tuple[VerifyingKey, ...]:
    return keys_of_set(msgspec.json.decode(document))


def check_config(config: JWTConfig) -> None:
    """Raise InvalidRequest unless the configuration is valid: a line of Consul for each fault."""
    faults = [*_source_faults(config), *_claim_faults(config)]
    try:
        if len(config.jwt_validation_pub_keys) <= KEYS_MAX:
            _read_keys(config)
    except ValueError as exc:
        faults.append(str(exc))
    if faults:
        raise InvalidRequest(_INVALID + "\n".join(faults))


def _claim_faults(config: JWTConfig) -> Iterator[str]:
    if not config.bound_audiences:
        yield "BoundAudiences must be set; otherwise JWTs for other purposes could log in"
    if unknown := [each for each in config.jwt_supported_algs if each not in ALGORITHMS]:
        yield f"Invalid supported algorithm: {first_few(unknown)}"
    for name, mappings in (("ClaimMappings", config.claim_mappings), ("ListClaimMappings", config.list_claim_mappings)):
        if twice := [f'"{each}"' for each, count in Counter(mappings.values()).items() if count > 1]:
            yield f"{name} contains multiple mappings for key {first_few(twice)}"


def public_part(config: JWTConfig) -> JWTConfig:
    """Return a configuration without the private keys that shared a file with its certificates or public keys.

    Other forms become plain PEM, which every release reads.
    """
    keys = tuple(map(_public_pem, config.jwt_validation_pub_keys))
    return msgspec.structs.replace(
        config,
        jwks=public_set(config.jwks) if config.jwks else config.jwks,
        jwks_ca_cert=_public_pem(config.jwks_ca_cert, reads_bundles=True),
        jwt_validation_pub_keys=keys,
    )


def _public_pem(text: str, *, reads_bundles: bool = False) -> str:
    with suppress(ValueError):  # ``check_config`` reports it
        text = forms.unwrapped(text)
        if reads_bundles or not any(each.document for each in forms.sections(text)):  # a root signs no JWTs
            text = forms.as_pem(text)
    return without_keys(text)


def static_keys(config: JWTConfig) -> tuple[VerifyingKey, ...]:
    """Return the keys in a configuration; InvalidRequest if one is not usable."""
    try:
        return _read_keys(config)
    except ValueError as exc:
        raise InvalidRequest(f"{_INVALID}{exc}") from exc


def _read_keys(config: JWTConfig) -> tuple[VerifyingKey, ...]:
    try:
        if config.jwks:
            return _keys_of_set(msgspec.json.encode(config.jwks))
    except ValueError as exc:
        raise ValueError(f"JWKS {exc}") from exc
    found: list[VerifyingKey] = []
    for number, pem in enumerate(config.jwt_validation_pub_keys):
        try:
            found += _keys_of_pem(pem)
        except ValueError as exc:
            problem = f"error parsing public key JWTValidationPubKeys[{number}]: {exc}{_form_hint(pem)}"
            raise ValueError(problem) from exc
    return tuple(found)


def _form_hint(text: str) -> str:
    if text.lstrip().startswith("{"):
        return "\nIt is JSON; give a key set in JWKS."
    if not text.strip():
        return "\nIt is empty, or has only a private key; `openssl pkey -pubout` prints the public key."
    if is_path(text):
        return f"\n{TEXT_NOT_PATH.capitalize()}."
    found = forms.refusal(text, "public key")
    return "" if found.cause == NO_PEM or "PUBLIC KEY" in text or has_certificate(text) else f"\n{found}"


def _source_faults(config: JWTConfig) -> Iterator[str]:
    if sum(map(bool, (config.jwt_validation_pub_keys, config.jwks_url, config.jwks))) != 1:
        yield (
            "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type "
            '"jwt"\nInstead of OIDCDiscoveryURL, caserver takes JWKS: the key set itself.'
        )
    if sum(max(1, each.count("PUBLIC KEY-----") // 2) for each in config.jwt_validation_pub_keys) > KEYS_MAX:
        yield f"JWTValidationPubKeys has more than {KEYS_MAX} keys; use JWKS"
    if config.jwks_url and not is_safe_url(config.jwks_url):
        yield "error checking JWKSURL: use an https URL without a user; http is accepted only for this machine"
    if config.jwks_ca_cert and (fault := certificates_fault(config.jwks_ca_cert)):
        fault = (
            fault
            if config.jwks_ca_cert.strip()
            else "it is empty, or has only a private key; give the certificate of the CA"
        )
        yield f"error checking JWKSCACert: could not parse CA PEM value successfully\nJWKSCACert: {fault}"


def is_safe_url(url: str) -> bool:
    """Return whether nobody on the way can replace the keys behind ``url``."""
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname or "", parts.port
    except ValueError:
        return False
    if not host or "@" in parts.netloc or not url.isprintable() or " " in url:
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(host))


# Claims ---------------------------------------------------------------------------------------------------------------


def check_claims(claims: Mapping[str, object], config: JWTConfig, now: float) -> None:
    """Raise NotVerified unless the JWT was issued for this method and is valid at ``now``."""
    _check_issuer(claims.get("iss", ""), config.bound_issuer)
    _check_audience(claims.get("aud"), config.bound_audiences)
    _check_times(claims, config, now)


def _check_audience(given: object, bound: tuple[str, ...]) -> None:
    audiences = given if isinstance(given, list) else [given]
    if any(audience in bound for audience in audiences):
        return
    if given in (None, "", []):
        raise NotVerified("it has no aud; request the JWT with an audience from BoundAudiences")
    if not all(isinstance(audience, str) for audience in audiences):
        raise NotVerified("its aud is neither a text nor a list of texts")
    raise NotVerified("none of its audiences is in BoundAudiences")


def _check_times(claims: Mapping[str, object], config: JWTConfig, now: float) -> None:
    starts = {name: time for name in ("iat", "nbf") if (time := _time(claims, name)) is not None}
    latest = max(starts, key=starts.__getitem__, default="")
    ends = _time(claims, "exp")
    skew = _leeway(config.clock_skew_leeway, _CLOCK_SKEW)
    if ends is None:
        if not latest:
            raise NotVerified("it has no times: neither exp, iat nor nbf; let the issuer add exp and iat")
        life = _leeway(config.expiration_leeway, _MISSING_TIME)
        if now > max(starts[latest], 0.0) + life + skew:
            raise NotVerified(
                f"it has no exp, so it counted for only {life:.0f} s after its {latest}; "
                "give it a lifetime, such as ttl in Nomad, or raise ExpirationLeeway, which is in nanoseconds"
            )
    elif now > ends + skew:
        is_reversed = latest and ends < starts[latest]
        raise NotVerified(f"its exp is before its {latest}; correct the issuer" if is_reversed else "it has expired")
    elif not latest and now < ends - (life := _leeway(config.not_before_leeway, _MISSING_TIME)) - skew:
        raise NotVerified(
            f"it has neither iat nor nbf, so it counts for only {life:.0f} s before its exp; "
            "let the issuer add iat, or raise NotBeforeLeeway, which is in nanoseconds"
        )
    if latest and now < starts[latest] - skew:
        hint = (
            "times must be in seconds, not in milliseconds"
            if starts[latest] > _SECONDS_MAX
            else "are the clocks right?"
        )
        raise NotVerified(f"it is not valid yet: its {latest} is {starts[latest] - now:.0f} s ahead; {hint}")


def _check_issuer(issuer: object, bound: str) -> None:
    """Unlike in Consul, an empty ``bound`` is no wildcard: the tenants of a provider may share its keys."""
    if issuer == bound:
        return
    if not bound:
        raise NotVerified("it has an issuer, but the auth method has none; set BoundIssuer to the `iss` of the JWT")
    if not isinstance(issuer, str):
        raise NotVerified("its iss is not a text")
    if issuer == "":
        raise NotVerified("it has no issuer; remove BoundIssuer, or configure one, such as oidc_issuer in Nomad")
    raise NotVerified(f'it has another issuer than BoundIssuer: "{printable(issuer[:VALUE_MAX])}"')


def _time(claims: Mapping[str, object], name: str) -> float | None:
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise NotVerified(f"its {name} is not a number")
    try:
        return float(value)
    except OverflowError:
        raise NotVerified(f"its {name} is too large for a time") from None


def _leeway(nanoseconds: int, default: float) -> float:
    return max(nanoseconds, 0) / 1e9 if nanoseconds else default


def values_of(claims: Mapping[str, object], config: JWTConfig) -> Values:
    """Return the claims that the configuration names; NotVerified if one has no text."""
    texts = {name: text_of(value, claim) for claim, name, value in _found(claims, config.claim_mappings)}
    lists = {
        name: tuple(text_of(each, claim) for each in (value if isinstance(value, list) else [value]))
        for claim, name, value in _found(claims, config.list_claim_mappings)
    }
    return Values(texts, lists)


def _found(claims: Mapping[str, object], mappings: Mapping[str, str]) -> Iterator[tuple[str, str, object]]:
    """Yield path, name and value of the mapped claims that are there."""
    for path, name in mappings.items():
        value: object = claims
        for part in parts_of(path):
            value = _member(value, part)
        if value is not None:
            yield path, name, value


def usual_form(path: str) -> str:
    """Return the one spelling of a claim that the state uses. Otherwise a bar on "sub" would not match "/sub"."""
    return claim_path(parts_of(path))


def claim_path(parts: list[str]) -> str:
    """Return the usual form of the claim that these names lead to."""
    if len(parts) == 1 and not parts[0].startswith("/"):
        return parts[0]
    return "".join("/" + part.replace("~", "~0").replace("/", "~1") for part in parts)


def claim_text(claims: Mapping[str, object], path: str) -> str:
    """Return one claim; empty if it is missing, and NotVerified if it has no text."""
    return "".join(text_of(value, path) for _, _, value in _found(claims, {path: ""}))


def _member(value: object, name: str) -> object:
    if isinstance(value, list):
        value = {str(at): each for at, each in enumerate(value)}
    return value.get(name) if isinstance(value, dict) else None


def text_of(value: object, claim: str) -> str:
    """Return the value of a claim as text; NotVerified if it has none."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int) and abs(value) < _INTEGER_MAX:
        return str(value)
    if isinstance(value, str) and len(value) <= VALUE_MAX:
        return value
    raise NotVerified(f"its claim {claim} is neither a short text nor a whole number")
