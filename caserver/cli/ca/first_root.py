"""Explains a refusal by a cluster without its first root. Such a cluster has no tokens, so it refuses even the right one."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from caserver.cli.ca.notices import problems_of_server
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed
from caserver.client import UnexpectedResponse
from caserver.client.refusals import is_unknown_token
from caserver.errors import ErrorCode

if TYPE_CHECKING:
    from caserver.common.answers.servers import Degradation

_NO_ROOT = "this server has no first root yet, so it accepts no token"
_NO_ELECTION = "this cluster has had no first leader yet, so it does not know the token that `init` has written"
_CAUSES = ("CATrouble", "NotFounded", "NotListed", "NoLeader", "NotAVoter")  # codes; the most telling one first
BEFORE_FIRST_ROOT = {*_CAUSES, "CANotInitialized"}  # ``why_no_token_works`` explains them all


def may_lack_root(failure: BaseException) -> bool:
    """Return whether a failure is the refusal of a token, which a missing first root would explain."""
    cause = failure.__cause__
    lacks_token = isinstance(cause, UnexpectedResponse) and cause.code is ErrorCode.TOKEN_REQUIRED
    return lacks_token or is_unknown_token(cause)


def _why_no_root(api: API) -> str:
    """Return why the CA is not initialized; empty if it is, or if that is unknown. The requests need no token."""
    with suppress(CommandFailed):
        if api.ask(None, routes.GET_CA_ROOTS, query={"stale": ""})["TrustDomain"]:  # tokens exist from then on
            return ""
        if cause := _cause_of_no_root(problems_of_server(api)):
            return cause["Reason"]
        return (
            f"try again in a moment; if that lasts, only the leader knows the reason. Its address for Raft is "
            f"{api.ask(None, routes.GET_STATUS_LEADER)}. Read its log, or give its HTTP address to `caserver status -http-addr`"
        )
    return ""


def why_no_token_works(api: API) -> tuple[str, str]:
    """Return why a server refuses even the right token, and the cause of that; both are empty if it does not."""
    if why := _why_no_root(api):
        return _NO_ROOT, why
    with suppress(CommandFailed):  # a cluster from a backup has its roots at once
        for problem in problems_of_server(api):
            if problem["Code"] == "NotFounded":
                return _NO_ELECTION, problem["Reason"]
    return "", ""


def _cause_of_no_root(problems: Iterable[Degradation]) -> Degradation | None:
    """Return the problem that best explains why the CA is not initialized."""
    by_code = {problem["Code"]: problem for problem in problems}
    return next((by_code[code] for code in _CAUSES if code in by_code), None)
