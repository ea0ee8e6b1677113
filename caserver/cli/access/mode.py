"""``caserver acl``: create the first management token, and turn ACLs on or off."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL, FORMAT, acl_command
from caserver.cli.access.new_secrets import OUT
from caserver.cli.access.texts import PLAIN, AccessPrinter
from caserver.cli.access.token_files import deliver_token
from caserver.cli.calls import routes
from caserver.cli.calls.api import CallFailed
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed, Flag, Kind
from caserver.cli.printers.results import show_data
from caserver.errors import ErrorCode

if TYPE_CHECKING:
    from caserver.common.answers.acl import ModeChange


def bootstrap(acl: ACL, printer: AccessPrinter) -> None:
    """Create the first management token."""
    remedy = "You need another management token to delete it. To get one, see `caserver help lost-token`."
    try:
        deliver_token(
            acl, lambda: acl.ask(Action("create the first management token"), routes.PUT_ACL_BOOTSTRAP), printer, remedy
        )
    except CallFailed as exc:
        if exc.cause.code not in (ErrorCode.BOOTSTRAP_DONE, ErrorCode.WRONG_RESET_INDEX):
            raise
        raise CommandFailed(
            f"{exc}\nIf the management token is lost, write {exc.cause.values['reset_index']} into the file "
            f"acl-bootstrap-reset in the data_dir of the leader{_leader(acl)}, and repeat the command.\n"
            "The lost token stays valid until you delete it: caserver help lost-token"
        ) from exc


def _leader(acl: ACL) -> str:
    """Return the address of the leader in parentheses; empty if it is unknown."""
    with suppress(CommandFailed):
        if address := acl.ask(Action("find the leader"), routes.GET_STATUS_LEADER):
            return f" ({address})"
    return ""


def _enable(acl: ACL) -> None:
    change: ModeChange = {"Enabled": True}
    if policy := acl.parsed.text("default-policy"):
        change["DefaultPolicy"] = policy
    mode = acl.ask(Action("enable ACLs"), routes.PUT_ACL_MODE, body=change)
    text = f"ACLs are enabled on all servers, default policy {mode.get('DefaultPolicy')}"
    show_data(acl.parsed, mode, lambda _: text)


def _disable(acl: ACL) -> None:
    change: ModeChange = {"Enabled": False}
    mode = acl.ask(Action("disable ACLs"), routes.PUT_ACL_MODE, body=change)
    show_data(acl.parsed, mode, lambda _: "ACLs are disabled on all servers")


COMMANDS = (
    acl_command(
        "acl bootstrap",
        "Create the first management token. Its secret is shown only once. Authenticate with the bootstrap secret, which "
        "is in the file acl-bootstrap-secret in the data_dir of every server.",
        "acl bootstrap -token-file=/var/lib/caserver/acl-bootstrap-secret -out=management.token",
        partial(bootstrap, printer=PLAIN),
        OUT,
        *FORMAT,
    ),
    acl_command(
        "acl enable",
        "Enable ACLs on all servers, or change the default policy. Needs a management token.",
        "acl enable -default-policy=deny",
        _enable,
        Flag(
            "default-policy",
            "Access when no rule matches: deny or allow. The default is the current policy, or deny if there is none.",
            kind=Kind.WORD,
        ),
        FORMAT[0],
    ),
    acl_command(
        "acl disable",
        "Disable ACLs on all servers. Every client may then do everything; tokens and policies are kept. Needs a management "
        "token.",
        "acl disable",
        _disable,
        FORMAT[0],
    ),
)
