"""``caserver rotate``: replace the root, and follow the holders."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import rotation_blockers
from caserver.cli.ca.change import FORMAT, WITHOUT_CROSS_SIGNING, Change, exit_code
from caserver.cli.ca.command_lines import Retry, same_line
from caserver.cli.ca.follow import SKIP_AWAY, TOO_OLD, Following, is_done, wait_for_holders
from caserver.cli.ca.holders import holders_of
from caserver.cli.ca.plan_texts import ROTATED, PlanPrinter
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import DRY_RUN, Command, CommandFailed, Flag, Parsed, Takes
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.output import complain, escaped

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan

_WAIT = Flag(
    "wait",
    "Wait until all hosts and other holders of leaves have the new root and a new leaf. If some make no progress, "
    "name them and exit with 1. A leaf that was fetched by hand or with -once is only named, if it keeps working.",
    takes=Takes.NOTHING,
)


def _rotate(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    change = Change.parse(parsed, routes.PUT_CA_ROTATE)
    following = Following.parse(parsed)
    api = API(parsed, environ)
    if change.is_plan:
        return _plan(parsed, api, change, following, printer)

    before = holders_of(api, TOO_OLD) if following.waits else None  # a caller that cannot follow must not begin
    following.require_presence(before)
    plan = change.send(api)

    if exit_code(plan) or not following.waits:
        printer.rotation(parsed, plan)
        return exit_code(plan)
    warnings = printer.rotation_before_wait(parsed, plan)
    try:
        holders = wait_for_holders(
            parsed, api, following, printer.holders, before, warnings, is_cross_signed=_is_cross_signed(plan)
        )
    except (KeyboardInterrupt, CommandFailed) as exc:
        for line in warnings:
            complain(line)
        if isinstance(exc, KeyboardInterrupt):
            complain(f"\nThe rotation goes on. To follow it, run: {with_own_flags('caserver status -watch')}")
        raise
    return 0 if is_done(holders, skips_away=following.skips_away) else 1


def _plan(parsed: Parsed, api: API, change: Change, following: Following, printer: PlanPrinter) -> int:
    plan = change.send(api)
    blockers = [] if exit_code(plan) else _blockers(parsed, api, following, plan)
    printer.change(parsed, plan, ROTATED, blockers)
    return exit_code(plan)


def _blockers(parsed: Parsed, api: API, following: Following, plan: Plan | None) -> list[str]:
    holders = None
    with suppress(CommandFailed):  # the plan also works with servers that know no holders
        holders = holders_of(api, TOO_OLD)
    following.require_presence(holders)
    retry = Retry(same_line("caserver rotate", parsed))
    if not holders:
        return []
    return rotation_blockers(
        escaped(holders), retry, skips_away=following.skips_away, is_cross_signed=_is_cross_signed(plan)
    )


def _is_cross_signed(plan: Plan | None) -> bool:
    rotation = plan.get("Rotation") if plan else None
    return rotation is not None and rotation["CrossSigned"]


def commands(printer: PlanPrinter) -> tuple[Command, ...]:
    """Return the commands of this module with a printer."""
    return (
        Command(
            words="rotate",
            description="Replace the root CA by a new root with the same settings. Services keep working, and get new leaves. "
            "Afterwards, restart programs that read roots only at their start, such as etcd and Mosquitto. "
            "If you supplied the root, or use your company's root, the new root is a generated, self-signed root. With Vault, the new default issuer at RootPKIPath becomes the root.",
            example="caserver rotate -dry-run",
            flags=api_flags(DRY_RUN, _WAIT, SKIP_AWAY, WITHOUT_CROSS_SIGNING, FORMAT),
            run=partial(_rotate, printer=printer),
        ),
    )


COMMANDS = commands(PlanPrinter())
