"""Gets the servers' verdict on the health of the CA, and adds the clock of this machine. ``doctor`` and ``status`` share this."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import datetime
from http import HTTPStatus
from typing import TYPE_CHECKING, Self

from caserver.cli.ca import older_facts
from caserver.cli.ca.first_root import BEFORE_FIRST_ROOT, may_lack_root, why_no_token_works
from caserver.cli.ca.notices import problems_of_server
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import local_time
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import server_now
from caserver.client.refusals import is_unknown_token
from caserver.health.algorithms import has_mldsa_root
from caserver.health.chains import check_chains
from caserver.health.cluster import check_problems
from caserver.health.codes import explained_by
from caserver.health.consequences import with_causes
from caserver.health.facts import Facts, Gap
from caserver.health.holders import level_of
from caserver.health.judgement import Judgement, judge
from caserver.pki.checks import Check, Severity, check_clock
from caserver.remedies import outside, runbook

if TYPE_CHECKING:
    from caserver.common.answers.checks import CheckResult
    from caserver.common.answers.servers import Degradation

_LABELS = {
    Severity.OK: ("OK", Colour.GOOD),
    Severity.WARNING: ("WARN", Colour.WARNING),
    Severity.PENDING: ("WAIT", Colour.WARNING),
    Severity.FAILURE: ("FAIL", Colour.BAD),
}


def label(check: Check) -> str:
    """Return the severity as a short word, in its colour."""
    return paint(*_LABELS[check.severity])


class Checkup:
    """One look at the CA. ``judge`` fills in the facts that commands show."""

    _FALLS_BACK_AT: Collection[int] = (HTTPStatus.NOT_FOUND,)  # after this status, the command judges by itself

    def __init__(self, api: API) -> None:
        """Read the roots; CommandFailed if no server answers."""
        self._api, here = api, local_time()
        # Stale, because a CA without a leader or a root is checked, too.
        self.roots = api.send(Action("read the trust bundle"), routes.GET_CA_ROOTS, query={"stale": ""})
        self.now = server_now(self.roots.headers) or here
        self.clock = check_clock(here, self.now)
        self.facts = Facts(self.now, level_of(self.roots.headers), routes.GET_CA_ROOTS.decode(self.roots))
        self.partners: list[str] | None = None  # an older server does not name them here
        self.refusal: Check | None = None  # why almost nothing could be checked

    @property
    def has_mldsa_root(self) -> bool:
        """Whether the trust bundle has an ML-DSA root, active or not."""
        return has_mldsa_root(self.facts.bundle["Roots"])

    def judge(self, *, tries: bool = False) -> Judgement:
        """Return the checks of the whole CA. With ``tries``, the servers first count the holders and make their trials."""
        found = self._of_server(tries=tries) or self._of_older_server(with_key_exchange=tries)
        return found._replace(checks=[self.clock, *found.checks])

    def again(self) -> Self:
        """Begin a new look."""
        return type(self)(self._api)

    def as_verdict(self, judgement: Judgement) -> Judgement:
        """Return a judgement in which a refusal is no problem of the CA, but makes its health unknown."""
        if self.refusal is None:
            return judgement
        checks = [check for check in judgement.checks if check is not self.refusal]
        return judgement._replace(checks=checks, unread={"the CA": Gap(self.refusal.result)})

    def _count_holders(self) -> None:
        with suppress(CommandFailed):  # the verdict then uses the census that the server takes in the background
            self._api.send(None, routes.GET_CA_HOLDERS, query={"stale": ""})

    def _of_server(self, *, tries: bool) -> Judgement | None:
        """Return the judgement of the server; None if it is too old to have one."""
        facts = self.facts
        if not facts.level:
            return None
        route = routes.GET_OPERATOR_CHECKS
        query = {"details": ""}
        if tries:
            query["try"] = ""
            self._count_holders()
        try:
            reply = self._api.send(Action("read {path}", path=route.path), route, query=query)
        except CommandFailed as exc:
            return None if status_of(exc) in self._FALLS_BACK_AT else self._refused(exc, problems_of_server(self._api))
        facts.now = server_now(reply.headers) or facts.now  # trials and silent servers take seconds
        answer = route.decode(reply)
        if (details := answer["Details"]) is None:
            return None
        self.partners = details["Partners"]
        facts.health = details["Health"]
        facts.forecast = details["Forecast"]
        facts.upgrade = details["Upgrade"]
        facts.hosts = details["Hosts"]
        facts.holders = details["Holders"]
        facts.revocation = details["Revocation"]
        unread = {part["Subject"]: Gap(part["Reason"], part["Code"]) for part in answer["NotChecked"]}
        return Judgement([*map(_check_of, details["Checks"])], unread, details["DevMode"])

    def _of_older_server(self, *, with_key_exchange: bool) -> Judgement:
        facts = self.facts
        facts.problems = problems_of_server(self._api)
        restored_index = int(self.roots.headers.get("X-Caserver-Restored", 0))
        try:
            older_facts.complete(self._api, facts, restored_index=restored_index, with_key_exchange=with_key_exchange)
        except CommandFailed as exc:
            return self._refused(exc, facts.problems)
        return judge(facts, with_key_exchange=with_key_exchange)

    def _refused(self, failure: CommandFailed, problems: Sequence[Degradation]) -> Judgement:
        """Return why the cluster could not be checked, with the chains and the ``problems``, which need no token."""
        chains = check_chains(self.facts)
        problem, why = why_no_token_works(self._api) if may_lack_root(failure) else ("", "")
        own = check_problems("this server", problems)
        if not why:
            self.refusal = _refusal(failure)
            return Judgement(with_causes([*chains, self.refusal, *own], is_led=False), {})
        self.refusal = Check("CA", "that needs a token", why)
        cause = Check("CA", problem, why)
        others = [each for each in with_causes(own, is_led=False) if each.code and each.code not in BEFORE_FIRST_ROOT]
        return Judgement([*(explained_by(check, [cause]) for check in chains), cause, *others], {})


def _check_of(result: CheckResult) -> Check:
    """Read a result of the server. Its severity stands, also for a code that this command does not know."""
    return Check(
        result["Name"],
        result["Result"],
        result["Remedy"],
        datetime.fromisoformat(result["FailsAt"]) if result["FailsAt"] else None,
        is_warning=result["Severity"] == Severity.WARNING,
        code=result["Code"],
        is_pending=result["Severity"] == Severity.PENDING,
        subject=result["Subject"],
        command=result["Command"],
    )


def _refusal(failure: CommandFailed) -> Check:
    remedy = outside("try again, with a token that has operator:read in -token-file")
    if is_unknown_token(failure.__cause__):
        restore = runbook("restore", to="bring the data back")
        remedy = remedy.otherwise(restore, "only if the token is right and the servers have started empty")
        remedy = remedy.otherwise(runbook("lost-token"), "only if nobody has a management token")
    return Check("CA", str(failure), str(remedy))
