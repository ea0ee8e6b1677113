"""Explains a refusal by a cluster without its first root. Such a cluster has no tokens, so it refuses even the right one."""

from __future__ import annotations

from contextlib import suppress

from caserver.cli.ca.notices import health_document
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.style import is_released
from caserver.client import UnexpectedResponse
from caserver.client.refusals import is_unknown_token

NO_TOKENS = "this server has no first root yet, so it accepts no token"
_ANONYMOUS = "Permission denied: anonymous token"
_CAUSES = ("CATrouble", "NotFounded", "NotListed", "NoLeader", "NotAVoter")  # codes; the most telling one first


def may_lack_root(failure: BaseException) -> bool:
    """Return whether a failure is the refusal of a token, which the running command may explain in other words."""
    cause = failure.__cause__
    lacks_token = isinstance(cause, UnexpectedResponse) and cause.text.startswith(_ANONYMOUS)
    return not is_released() and (lacks_token or is_unknown_token(cause))


def why_no_root(api: API) -> str:
    """Return why the CA is not initialized; empty if it is, or if that is unknown. The requests need no token."""
    with suppress(CommandFailed):
        if api.get("", "/v1/connect/ca/roots", stale="")["TrustDomain"]:  # tokens exist from then on
            return ""
        reasons = {each["Code"]: each["Reason"] for each in health_document(api, "/v1/status/ready")["Degraded"]}
        if cause := next((reasons[each] for each in _CAUSES if each in reasons), ""):
            return str(cause)
        return (
            f"try again in a moment; if that lasts, only the leader knows the reason. Its address for Raft is "
            f"{api.get('', '/v1/status/leader')}. Read its log, or give its HTTP address to: caserver status -http-addr=ADDRESS"
        )
    return ""
