"""Errors for people. The messages in the code have the words of Consul and Go, because scripts match on these words.

``for_people`` rewrites a message just before it is printed. A message that no rule matches stays as it is.
"""

from __future__ import annotations

import re

from caserver.cli.frame.style import is_released
from caserver.client.client import DEFAULT_ADDRESS
from caserver.common.net.tls_errors import NOT_TLS

_ADMIN_SHELL = "run `. cluster/admin.env` in this shell; `caserver init` has written that file"
_REQUEST = r'\b(?:Get|Put|Post|Patch|Delete) "(https?://[^/"]*+)[^"]*+": '
_FAILURE = r"\A(?:Cannot [^\n:;]*: )?"  # says nothing new if the command could not even begin
_VERBS = {
    **{
        f"{verb}ing": verb
        for verb in [
            "abandon",
            "add",
            "check",
            "finish",
            "list",
            "load",
            "open",
            "read",
            "reload",
            "shorten",
            "sign",
            "verify",
        ]
    },
    **{
        f"{verb[:-1]}ing": verb
        for verb in ["change", "delete", "parse", "remove", "resolve", "restore", "revoke", "save", "update", "write"]
    },
    **dict.fromkeys(("querying", "retrieving"), "read"),
    "destroying": "delete",
    "getting": "get",
    "logging": "log",
    "planning": "plan",
    "setting": "set",
    "transferring": "transfer",
}
# Pattern and replacement. A later rule sees the result of the earlier ones.
_RULES = (
    # The command line
    (r"\Aflag provided but not defined: ", "Unknown flag "),
    (r"\Aflag needs an argument: (\S+)", r"The flag \1 needs a value"),
    (r"\Ainvalid boolean value (.*): parse error", r"invalid value \1: use true or false"),
    (
        r"\A(?:Missing required? '|Must specify the |The )(-[\w-]+)(?:' flag| parameter| flag is required)$",
        r"The flag \1 is missing",
    ),
    (
        r"\ACannot create a token without specifying .*",
        "A token needs permissions: give -policy-name, -policy-id or -service-identity",
    ),
    # What has failed
    (r"\AError determining (.*?) ID: ", r"Cannot find the \1: "),
    (r"\A(?:Failed to retrieve|Error when retrieving) ", "Cannot read "),
    (r"\AFailed to ", "Cannot "),
    (r"\AFailed ACL bootstrapping", "Cannot create the first management token"),
    (r"\A(Cannot \w+) snapshot( file)?:", r"\1 the backup:"),
    (r": (?:Failed to read file: |open (?=.*: ))", ": "),
    (r'("[^"\n]*")|\[Errno \d+\] ', r"\1"),  # a quoted value stays as it is
    # The connection
    (
        rf"tls: (?:{'|'.join(NOT_TLS)})\nName the CA .*",
        "tls: the answer is not TLS\nUse the HTTPS port of the server, or write http://",
    ),
    (
        rf'(?s){_FAILURE}\w+ "http://{re.escape(DEFAULT_ADDRESS)}/[^"]*": dial tcp \S+ connect: connection refused\n.*',
        (
            f"No server answers at the default address, http://{DEFAULT_ADDRESS}.\n"
            f"  To manage a cluster, first {_ADMIN_SHELL}.\n"
            "  To try caserver, start a server in another terminal: caserver server -dev\n"
            "  For a server at another address, set CASERVER_HTTP_ADDR or give -http-addr."
        ),
    ),
    (rf"{_REQUEST}dial unix (.*?): (?:connect: )?", r"no server answers at the socket \2: "),
    (rf"{_REQUEST}dial tcp \S+ (?:connect: |i/o )?", r"no server answers at \1: "),
    (rf"{_REQUEST}x509: ", r"the HTTPS certificate of \1 is not trusted: "),
    (rf"{_REQUEST}tls: ", r"the TLS handshake with \1 has failed: "),
    (_REQUEST, r"\1: "),
    (rf"{_FAILURE}no server answers ", "No server answers "),
    (
        r"(?m)^Is an agent running there\? One that was just started needs a moment, and its log shows errors; use",
        "Check that the server runs, and read its log. After a start, it needs a moment.\nUse",
    ),
    # The answer
    (r"Unexpected response code: (\d+) \(\)", r"the server has answered with status \1"),
    (r"(?s)Unexpected response code: \d+ \((.*)\)(?=\n|\Z)", r"\1"),
    (
        r"(?m): caserver serves only the CA endpoints of .*$",
        (
            ": the server does not know this request\nIt probably runs an older release; `caserver upgrade` shows the "
            "release of each server. If the address of the server has a path, check that path, too."
        ),
    ),
    (r"(?m)\bNo cluster leader$", "the cluster has no leader"),
    (
        r'(?m)^(Cannot (?:\w+ (?:token|policy) ".*"|clone token|read current token)): ACL not found$',
        r"\1: it does not exist, or the servers do not know your own token",
    ),
    (
        r"(?m)\bACL not found$",
        (
            "the servers do not know your token\nThe token was deleted, has expired, or belongs to another cluster. "
            "If you have no other token, see: caserver help lost-token"
        ),
    ),
    (
        r"(?m)Permission denied: anonymous token lacks permission (.*)\. The anonymous token is used implicitly .*",
        (
            rf"no token was sent, and this needs the permission \1\nTo send the management token, {_ADMIN_SHELL}.\n"
            "For another token, set CASERVER_HTTP_TOKEN_FILE or give -token-file."
        ),
    ),
    (
        r"Permission denied: token with AccessorID '(\w{8})[\w-]*' lacks permission",
        r"your token (\1) lacks the permission",
    ),
)


def for_people(message: str) -> str:
    """Return an error in plain words, unless the command must keep the errors of the releases."""
    if is_released():
        return message
    message = re.sub(
        r"\AError (\w+)", lambda found: f"Cannot {_VERBS[found[1]]}" if found[1] in _VERBS else found[0], message
    )
    for pattern, replacement in _RULES:
        message = re.sub(pattern, replacement, message)
    return message
