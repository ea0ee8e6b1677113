"""Words a failed request for people, from its code and its values."""

from __future__ import annotations

import re
from typing import NamedTuple, Protocol

from caserver.client.client import DEFAULT_ADDRESS
from caserver.client.failures import ClientError, ConnectionCode, ConnectionFailed, UnexpectedResponse
from caserver.errors import ErrorCode

# A value in a sentence, as JSON or Python quotes it. An apostrophe within a word begins none.
QUOTED = r""""(?>(?:[^"\\\n]|\\.)*)"|(?<!\w)'[^'\n]*+'(?!\w)"""
_ADMIN_SHELL = "run `. cluster/admin.env` in this shell; `caserver init` has written that file"
_FIND_A_SERVER = (
    f"  To manage a cluster, first {_ADMIN_SHELL}.\n"
    "  To try caserver, start a server in another terminal: caserver server -dev\n"
    "  For a server at another address, set CASERVER_HTTP_ADDR or give -http-addr."
)
_CHECK_THE_SERVER = (
    "check that the server runs, and read its log. After a start, it needs a moment.\n"
    "Use -http-addr or CASERVER_HTTP_ADDR for another address"
)
_NO_SERVER = (
    ConnectionCode.REFUSED,
    ConnectionCode.CONNECT_TIMEOUT,
    ConnectionCode.UNKNOWN_HOST,
    ConnectionCode.UNREACHABLE,
)
_CONNECTIONS = {
    **dict.fromkeys(_NO_SERVER, "no server answers at {place}: {reason}"),
    ConnectionCode.UNTRUSTED_CERTIFICATE: "the HTTPS certificate of {address} is not trusted: {reason}",
    ConnectionCode.NOT_TLS: "the TLS handshake with {address} has failed: the answer is not TLS",
    ConnectionCode.HANDSHAKE_FAILED: "the TLS handshake with {address} has failed: {reason}",
}
_REFUSALS = {
    ErrorCode.UNKNOWN_ROUTE: (
        "the server does not know this request\nIt probably runs an older release; `caserver upgrade` shows the "
        "release of each server. If the address of the server has a path, check that path, too."
    ),
    ErrorCode.UNKNOWN_TOKEN: (
        "the servers do not know your token\nThe token was deleted, has expired, or belongs to another cluster. "
        "Or you have sent its accessor ID instead of its secret. "
        "If you have no other token, see: caserver help lost-token"
    ),
    ErrorCode.TOKEN_REQUIRED: (
        "no token was sent, and this needs the permission '{permission}'{on_name}\n"
        f"To send the management token, {_ADMIN_SHELL}.\n"
        "For another token, set CASERVER_HTTP_TOKEN_FILE or give -token-file."
    ),
    ErrorCode.ACL_DISABLED: (
        "ACL support disabled\nTokens, policies and hosts need ACLs. To turn them on, follow: caserver help access-control"
    ),
    ErrorCode.CONNECT_DISABLED: (
        "Connect must be enabled in order to use this endpoint\n"
        "To get a CA, set connect {{ enabled = true }} in the files of all servers, and restart them."
    ),
    ErrorCode.MISSING_PERMISSION: "your token ({accessor:.8}) lacks the permission '{permission}'{on_name}",
}


class Attempt(Protocol):
    """The action of a failure. Its text begins the message."""

    is_dispensable: bool  # it says nothing new if the command could not reach a server
    may_be_unknown: bool  # the servers answer alike if they do not know its object, or the caller's token


class Wording(NamedTuple):
    """The parts of the message of a failed request."""

    cause: str  # with the action in front
    remedy: str = ""  # gets its own line


def in_plain_words(error: ClientError, action: Attempt | None) -> Wording:
    """Return the message of a failed request."""
    if isinstance(error, UnexpectedResponse):
        if refusal := _refusal(error, action):
            return Wording(after(action, refusal), remedy=error.remedy)
        return Wording(after(action, without_errno(error.text)), error.remedy)
    if isinstance(error, ConnectionFailed) and error.values:
        return _unanswered(error, action)
    return Wording(after(action, str(error)), remedy=error.remedy)


def after(action: Attempt | None, cause: str) -> str:
    """Return a cause with its action in front."""
    return f"{action}: {cause}" if action else cause


def capitalized(text: str) -> str:
    """Return a text as the beginning of a line. Unlike with ``str.capitalize``, the rest stays."""
    return text[:1].upper() + text[1:]


def lacks_only_a_leader(error: ClientError) -> bool:
    """Return whether a server has said that there is no leader, without any advice."""
    return error.code is ErrorCode.NO_LEADER and "remedy" not in error.values


def without_errno(text: str) -> str:
    """Return the text of an exception without the number that Python writes before an error of the system."""
    return re.sub(rf"({QUOTED})|\[Errno \d+\] ", r"\1", text)


def _refusal(error: UnexpectedResponse, action: Attempt | None) -> str:
    """Return our words for an answer; empty if those of the server are clear."""
    if lacks_only_a_leader(error):
        return "the server reaches no leader"  # there may be one, behind a blocked port
    if error.code is ErrorCode.UNKNOWN_TOKEN and action and action.may_be_unknown:
        return "it does not exist, or the servers do not know your own token"
    if error.code is ErrorCode.TOKEN_REQUIRED and error.values.get("token") == "sent":
        return "your token has not reached the server"
    if template := _REFUSALS.get(error.code):
        name = error.values.get("name")
        is_last_right = error.code is ErrorCode.MISSING_PERMISSION and error.values.get("permission") == "acl:write"
        rescue = "\nIf no token has that permission any more, follow: caserver help lost-token" * is_last_right
        return template.format_map({**error.values, "on_name": f' on "{name}"' if name else ""}) + rescue
    return "" if error.text else f"the server has answered with status {error.status}"


def _unanswered(error: ConnectionFailed, action: Attempt | None) -> Wording:
    address = error.values["address"]
    place = f"the socket {error.values['socket']}" if "socket" in error.values else address
    template = _CONNECTIONS.get(error.code, "{address}: {reason}")
    if error.values.get("stage") == "local":
        template = "this machine cannot connect to {place}: {reason}"
    cause = template.format(address=address, place=place, reason=without_errno(error.values["reason"]))
    if error.code not in _NO_SERVER or (action and not action.is_dispensable):
        return Wording(after(action, cause), remedy=_remedy(error))
    if error.code is ConnectionCode.REFUSED and address == f"http://{DEFAULT_ADDRESS}":
        return Wording(f"No server answers at the default address, {address}.", remedy=_FIND_A_SERVER)
    return Wording(capitalized(cause), remedy=_remedy(error))


def _remedy(error: ConnectionFailed) -> str:
    proxy = error.values.get("proxy")
    knows_more = error.code is ConnectionCode.UNKNOWN_HOST or proxy == "failed" or "stage" in error.values
    if knows_more or error.code not in _NO_SERVER:
        return error.remedy
    if proxy == "unset":
        return f"{_CHECK_THE_SERVER}; if this host needs a proxy, set HTTPS_PROXY"
    return _CHECK_THE_SERVER
