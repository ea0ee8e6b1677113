"""The request for the bundles beside the roots. It also works without a token, so that every host learns of removals."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from caserver.client.client import Answer, ClientError
from caserver.client.model.bundles import Bundles
from caserver.client.servers import Servers, is_outage
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.bundle_list import PATH, BundleList
from caserver.pki.certificates import load_certificate
from caserver.pki.jwt_key import JWTKey
from caserver.pki.jwt_svid import is_usable
from caserver.pki.keys import encode_pem

_KNOWN_MAX = 1000  # trust domains in one request; the limit of the API


def token_of(servers: Servers) -> Secret | None:
    """Return the present token; None if there is none, or the login fails."""
    try:
        return servers.log_in()
    except ClientError:
        return None


def fetch_bundles(
    servers: Servers, trust_domain: str, services: Sequence[str], held: Bundles, *, has_token: bool
) -> BundleList:
    """Return the bundles for some services, without unreadable roots and keys; ClientError if there is no such answer."""
    known = [*dict.fromkeys((*held.partners, *held.removed))][:_KNOWN_MAX]
    body = msgspec.json.encode({"Services": services, "Known": known})
    try:
        answer = servers.call("POST", PATH, body=body, anonymous=not has_token, is_awaited=False)
    except ClientError as exc:
        if is_outage(exc) or not has_token:
            raise
        answer = servers.call("POST", PATH, body=body, anonymous=True, is_awaited=False)
    found = _read(answer)
    if found.trust_domain != trust_domain:
        raise ClientError(f"the server answered for the trust domain {found.trust_domain} instead of {trust_domain}")
    for service in found.refused if has_token else ():
        servers.forbidden("service:write", service)
    return found


def _read(answer: Answer) -> BundleList:
    """Leave out what is unreadable: one such root would make a proxy refuse the bundles of all trust domains."""
    try:
        found = msgspec.json.decode(answer.body, type=BundleList)
    except (ValueError, RecursionError) as exc:
        raise ClientError("the server answered something else than bundles") from exc
    partners = (
        replace(each, roots=tuple(filter(_is_certificate, each.roots)), jwt_keys=_usable(each.jwt_keys))
        for each in found.partners
    )
    return replace(found, jwt_keys=_usable(found.jwt_keys), partners=tuple(partners))


def _is_certificate(der: bytes) -> bool:
    try:
        load_certificate(encode_pem("CERTIFICATE", der))
    except ValueError, InvalidConfig:
        return False
    return True


def _usable(keys: Iterable[JWTKey]) -> tuple[JWTKey, ...]:
    return tuple(each for each in keys if each.id and is_usable(each))
