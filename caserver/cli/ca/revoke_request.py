"""The flags of ``revoke`` as a request. Nothing here calls a server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import ceil
from typing import NamedTuple

from caserver.cli.frame.durations import seconds_of
from caserver.cli.frame.flags import DRY_RUN, CommandFailed, Parsed, UsageError

_NAMES = ("host", "service", "accessor-id")
_NOT_WITH_HOLD = (
    *_NAMES,
    "all",
    "continue",
    "bar",
    "leave-root",
    "force",
    "skip-away",
    "delivered",
    "settle",
    "dry-run",
)
_FORMS = """\
Say what was stolen. Nothing has changed. Give its name or ID to one of these flags:

  -host          a host; `caserver hosts` lists the names
  -service       only the private key of a service; its hosts keep working
  -accessor-id   a token; `caserver tokens` lists the IDs

Each flag replaces the root CA, so that services refuse the stolen leaves. Add -dry-run to see the plan first.
If the keys of the CA itself were stolen, use -all. For an unfinished revocation, use -continue."""


class Hold:
    """The request to put the unfinished revocation on hold."""


class Revocation(NamedTuple):
    """The request to begin, continue or plan a revocation."""

    form: str  # host, service, accessor-id, all or continue
    name: str  # of the stolen identity; empty for all and continue
    leave_root: bool
    bar: bool
    skip_away: bool
    delivered: Sequence[str]
    force: bool
    settle: float | None  # seconds
    is_plan: bool

    def query(self) -> dict[str, str]:
        """Return the parameters with which a revocation begins at any cluster level."""
        query = {self.form: self.name} if self.name else {}
        switches = {
            "all": self.form == "all",
            "leave-root": self.leave_root,
            "bar": self.bar,
            "skip-away": self.skip_away,
        }
        query |= {name: "true" for name, is_on in switches.items() if is_on}
        if self.delivered:
            query["delivered"] = ",".join(self.delivered)
        return query


def finishing(query: Mapping[str, str], settle: float | None) -> dict[str, str]:
    """Return the request that lets the leader take all steps."""
    return {**query, "finish": "true"} | ({} if settle is None else {"settle": f"{ceil(settle)}s"})


def require_form(parsed: Parsed) -> None:
    """Raise CommandFailed with all forms of the command if the flags name none."""
    if not (_forms(parsed) or parsed.switch("hold")):
        raise CommandFailed(_FORMS)


def parse_request(parsed: Parsed) -> Revocation | Hold:
    """Return the request of a command line; UsageError if its flags do not go together."""
    if parsed.switch("hold"):
        if others := [name for name in _NOT_WITH_HOLD if parsed.given.get(name, False) is not False]:
            raise UsageError(f"-hold stops the unfinished revocation, and does not go with -{others[0]}")
        return Hold()
    form = _only_form(parsed)
    if parsed.switch("leave-root") and form != "all":
        raise UsageError("-leave-root needs -all")
    if parsed.switch("bar") and form != "accessor-id":
        raise UsageError("-bar needs -accessor-id; -host bars a machine that has joined with a JWT anyway")
    return Revocation(
        form=form,
        name=parsed.text(form),
        leave_root=parsed.switch("leave-root"),
        bar=parsed.switch("bar"),
        skip_away=parsed.switch("skip-away"),
        delivered=parsed.texts("delivered"),
        force=parsed.switch("force"),
        settle=seconds_of(parsed, "settle"),
        is_plan=parsed.switch(DRY_RUN.name),
    )


def _forms(parsed: Parsed) -> list[str]:
    return [*(name for name in _NAMES if name in parsed.given), *filter(parsed.switch, ("all", "continue"))]


def _only_form(parsed: Parsed) -> str:
    given = _forms(parsed)
    if len(given) != 1:
        raise UsageError("give exactly one of -host, -service, -accessor-id, -all and -continue")
    if given[0] in _NAMES and not parsed.text(given[0]):
        raise UsageError(f"-{given[0]} is empty; nothing has changed")
    return given[0]
