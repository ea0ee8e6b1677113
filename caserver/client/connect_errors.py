"""Why a client has no connection, and what to try. The reasons have the words of Consul's client."""

from __future__ import annotations

import socket
import ssl
import time

from caserver.client.tunnel import Route, dial_reason

_OUT_OF_DATE = {9: "is not yet valid", 10: "has expired"}  # by code of OpenSSL, whose own words vary with its version
_INTERCEPTS = "if the proxy intercepts TLS, exempt the servers from that"


def explained(exc: OSError, route: Route, dialed: str, hint: str) -> tuple[str, str]:
    """Return the reason and the remedy. ``dialed`` is network and address; ``hint`` follows a failure to dial."""
    if route.is_tunnel:
        way = f"dial {dialed}: {dial_reason(route.direct_error or exc)}; {route.through}"
        if isinstance(exc, ssl.SSLCertVerificationError):
            return f"{way}: {_tls_reason(exc)}", f"{_INTERCEPTS}; otherwise {_tls_remedy(exc)}"
        return (
            f"{way}: {_tls_reason(exc) if isinstance(exc, ssl.SSLError) else dial_reason(exc)}",
            "check that the server runs, and read the log of the proxy",
        )
    if isinstance(exc, ssl.SSLError):
        return _tls_reason(exc), _tls_remedy(exc)
    reason = f"dial {dialed}: {dial_reason(exc)}{hint}"
    if route.note:
        return f"{reason}; {route.note}", _dial_remedy(exc)
    return reason, _dial_remedy(exc) + ("" if route.is_local else "; if this host needs a proxy, set HTTPS_PROXY")


def _tls_reason(exc: ssl.SSLError) -> str:
    if isinstance(exc, ssl.SSLCertVerificationError):
        if exc.verify_code not in _OUT_OF_DATE:
            return f"x509: {exc.verify_message}"
        # Only the day, so that a log can leave out repetitions. OpenSSL reads the clock of the system.
        today = time.strftime("%Y-%m-%d", time.gmtime())
        return f"x509: certificate {_OUT_OF_DATE[exc.verify_code]} by the clock of this host, which shows {today}"
    return f"tls: {exc.reason or exc}"


def _tls_remedy(exc: ssl.SSLError) -> str:
    if getattr(exc, "verify_code", 0) in _OUT_OF_DATE:
        return "set the wrong clock right, here or on the server; if both are right, replace its certificate"
    if "mismatch" in _tls_reason(exc):
        return "use a name in the server's certificate as the address, or as -tls-server-name; with tls.auto, add yours to tls.names"
    return (
        "name the CA that signed the server's certificate with -ca-file or CONSUL_CACERT; "
        "with tls.auto, `caserver operator keyring https-ca` on a server prints it"
    )


def _dial_remedy(exc: OSError) -> str:
    if isinstance(exc, socket.gaierror):
        return "check the address given with -http-addr or CONSUL_HTTP_ADDR"
    return (
        "is an agent running there? One that was just started needs a moment, and its log shows errors; "
        "use -http-addr or CONSUL_HTTP_ADDR for another address"
    )
