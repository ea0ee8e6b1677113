"""Why a client has no connection, and what to try. The reasons have the words of Consul's client."""

from __future__ import annotations

import errno
import socket
import ssl
import time
from typing import NamedTuple

from caserver.client.failures import PRINT_CA, ConnectionCode
from caserver.client.tunnel import Route, dial_failure, dial_reason
from caserver.common.net.tls_errors import NOT_TLS

_OUT_OF_DATE = {9: "is not yet valid", 10: "has expired"}  # by code of OpenSSL, whose own words vary with its version
_INTERCEPTS = "if the proxy intercepts TLS, exempt the servers from that"
_STALLED = (
    "restart the server if it hangs; if it answers other machines, check that the network passes packets of full size (MTU), "
    "because a handshake needs them"
)
_CLOSED = (
    "the server has closed the connection; repeat the request, and if it fails again, read the log of the server: "
    "this address may have reached limits.http_max_conns_per_client. Otherwise check the port and any proxy"
)
_LOCAL: dict[int | None, str] = {  # these errors say nothing about the server
    errno.EADDRNOTAVAIL: (
        "if `ss -tanp` shows that a program uses up the local ports, stop that program; otherwise give this machine an "
        "address of that IP version, or use the other version"
    ),
    errno.EAFNOSUPPORT: "use an address of the other IP version",
    errno.ENETUNREACH: "check the address, and the network and the routes of this machine",
    errno.EMFILE: "raise the limit for open files (`ulimit -n`, or LimitNOFILE)",
    errno.ENFILE: "raise this machine's limit for open files (fs.file-max)",
    errno.EACCES: "use a user who may open that socket or address, or change the permission or rule that forbids it",
    errno.EPERM: "let the firewall of this machine pass the connection",
}
_BLOCKED = frozenset({errno.ENETUNREACH, errno.EPERM})  # a proxy may be the only way out


class Cause(NamedTuple):
    """Why there is no connection."""

    code: ConnectionCode
    prefix: str  # what Go writes before the reason, such as "x509: "
    reason: str
    remedy: str
    proxy: str = ""  # see ``NotConnected``
    stage: str = ""  # the same

    @property
    def values(self) -> dict[str, str]:
        """The values for ``NotConnected``."""
        return {name: value for name, value in (("proxy", self.proxy), ("stage", self.stage)) if value}


def explained(exc: OSError, route: Route, dialed: str, hint: str) -> tuple[str, str]:
    """For former programs: return the reason and the remedy of ``cause_of``."""
    cause = cause_of(exc, route, dialed, hint)
    return cause.prefix + cause.reason, cause.remedy


def cause_of(exc: OSError, route: Route, dialed: str, hint: str, *, in_handshake: bool = False) -> Cause:
    """Return the cause of a failure. ``dialed`` is network and address; ``hint`` follows a failure to dial.

    ``in_handshake`` says that the dial has worked, and TLS has begun.
    """
    if route.is_tunnel:
        return _tunnel_cause(exc, route, dialed)
    if isinstance(exc, ssl.SSLError):
        return _tls_cause(exc)
    code, prefix, reason = dial_failure(exc)
    remedy, proxy, stage = _dial_remedy(exc), "", ""
    if route.note:
        hint += f"; {route.note}"
    if in_handshake and isinstance(exc, ConnectionResetError):  # it has closed the connection with our bytes unread
        code, remedy = ConnectionCode.HANDSHAKE_FAILED, _CLOSED  # a proxy is not used while the direct dial works
    elif in_handshake and isinstance(exc, TimeoutError):
        hint, remedy = f"; the port is open, but the TLS handshake has got no answer{hint}", _STALLED
        stage = "handshake"
    else:
        if exc.errno in _LOCAL:
            remedy, stage = _LOCAL[exc.errno], "local"
        if not (route.note or route.is_local) and (not stage or exc.errno in _BLOCKED):
            remedy += "; if this host needs a proxy, set HTTPS_PROXY"
            proxy = "unset"
    return Cause(code, f"dial {dialed}: {prefix}", reason + hint, remedy, proxy, stage)


def _tunnel_cause(exc: OSError, route: Route, dialed: str) -> Cause:
    """Return why the direct way has failed; the reason goes on with the failure through the proxy."""
    code, prefix, direct = dial_failure(route.direct_error or exc)
    proxied = dial_reason(exc)
    remedy = "check that the server runs, and read the log of the proxy"
    if isinstance(exc, ssl.SSLError):
        handshake = _tls_cause(exc)
        proxied = handshake.prefix + handshake.reason
        if handshake.code is ConnectionCode.UNTRUSTED_CERTIFICATE:
            remedy = f"{_INTERCEPTS}; otherwise {handshake.remedy}"
    return Cause(code, f"dial {dialed}: {prefix}", f"{direct}; {route.through}: {proxied}", remedy, "failed")


def _tls_cause(exc: ssl.SSLError) -> Cause:
    if isinstance(exc, ssl.SSLCertVerificationError):
        return Cause(ConnectionCode.UNTRUSTED_CERTIFICATE, "x509: ", _why_untrusted(exc), _tls_remedy(exc))
    if exc.reason in NOT_TLS:
        return Cause(ConnectionCode.NOT_TLS, "tls: ", exc.reason, "use the HTTPS port of the server, or write http://")
    return Cause(ConnectionCode.HANDSHAKE_FAILED, "tls: ", exc.reason or str(exc), _tls_remedy(exc))


def _why_untrusted(exc: ssl.SSLCertVerificationError) -> str:
    if exc.verify_code not in _OUT_OF_DATE:
        return exc.verify_message
    # Only the day, so that a log can leave out repetitions. OpenSSL reads the clock of the system.
    today = time.strftime("%Y-%m-%d", time.gmtime())
    return f"certificate {_OUT_OF_DATE[exc.verify_code]} by the clock of this host, which shows {today}"


def _tls_remedy(exc: ssl.SSLError) -> str:
    if getattr(exc, "verify_code", 0) in _OUT_OF_DATE:
        return "set the wrong clock right, here or on the server; if both are right, replace its certificate"
    if isinstance(exc, ssl.SSLEOFError):  # it has shown no certificate, so the CA file is not the cause
        return _CLOSED
    if "mismatch" in getattr(exc, "verify_message", ""):
        return "use a name in the server's certificate as the address, or as -tls-server-name; with tls.auto, add yours to tls.names. If that name is not yours, unset CASERVER_TLS_SERVER_NAME, also with CONSUL_ in place of CASERVER_"
    return (
        "name the CA that signed the server's certificate with -ca-file or CASERVER_CACERT; "
        f"{PRINT_CA}; "
        "if you have named that CA, "
        "use the port of the HTTPS API (ports.https), not one between the servers, and exempt the servers from any proxy that intercepts TLS"
    )


def _dial_remedy(exc: OSError) -> str:
    if isinstance(exc, socket.gaierror):
        return "check the address given with -http-addr or CASERVER_HTTP_ADDR"
    return (
        "is an agent running there? One that was just started needs a moment, and its log shows errors; "
        "use -http-addr or CASERVER_HTTP_ADDR for another address"
    )
