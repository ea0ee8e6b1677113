"""Asks the servers about the health of the CA, and applies the checks. ``doctor`` and ``status`` share this."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from caserver.cli.api import API
from caserver.cli.ca.holders import SETTLE, status_of
from caserver.cli.ca.issuer_check import check_issuer
from caserver.cli.ca.notices import check_inherited_tokens, health_document, unfinished_revocation
from caserver.cli.colour import Colour, paint
from caserver.cli.first_root import NO_TOKENS, may_lack_root, why_no_root
from caserver.cli.flags import CommandFailed
from caserver.cli.output import server_now
from caserver.cli.style import is_released
from caserver.cli.upgrade import NoLevels, read_upgrade
from caserver.cli.waiting import local_time
from caserver.client import ca_health
from caserver.client.algorithm_health import check_bundle_form, check_key_exchange, check_signatures
from caserver.client.holder_health import (
    AGENT_PAUSE,
    check_blockers,
    check_holders,
    check_revocation,
    holder_counts,
    is_anyone_behind,
    level_of,
    revocation_remedy,
)
from caserver.client.refusals import is_unknown_token
from caserver.pki.checks import Check, check_clock, check_service_names
from caserver.pki.post_quantum.parameters import MLDSA

if TYPE_CHECKING:
    from caserver.pki.diagnosis import TrustBundle

_PAGE, _SERVICES_MAX = 1000, 10_000  # names that are checked; the server sorts all services for each page
_P224 = 224  # as PrivateKeyBits
_REVOKING = "RevocationUnfinished"
_REPORTS = "the reports of workload agents"
_REPORTS_LEVEL = 4  # the cluster takes no reports while one of its servers cannot reach this level
_ALL_CONFIRMED = (
    "all known holders have confirmed the new root, but deleted hosts and programs without a leaf do not report"
)
_END_OLD_ROOTS = (
    "Check the remaining programs with doctor -tls, then remove each of these roots: caserver connect ca withdraw ID"
)
ALGORITHMS = "/v1/connect/ca/algorithms"
TOO_OLD, NO_ACL_READ = "a server runs release 0.3.0 or older", "the token lacks acl:read"


def label(check: Check) -> str:
    """Return OK, WARN or FAIL, in its colour."""
    if check.is_warning:
        return paint("WARN", Colour.WARNING)
    return paint("FAIL", Colour.BAD) if check.remedy else paint("OK", Colour.GOOD)


class Checkup:
    """One look at the CA. It keeps the answers that ``check_all`` has got; the others stay empty."""

    def __init__(self, api: API) -> None:
        """Read the roots; CommandFailed if no server answers."""
        self._api, here = api, local_time()
        # Stale, because a CA without a leader or a root is checked, too.
        self.roots = api.call("Error reading the trust bundle", "GET", "/v1/connect/ca/roots", query={"stale": ""})
        self.now = server_now(self.roots.headers) or here
        self.clock = check_clock(here, self.now)
        self.health: Any = {}
        self.forecast: Any = {}
        self.upgrade: Any = {}
        self.settings: Any = {}  # of the server that answers
        self.hosts: Any = {}
        self.holders: Any = {}
        self.revocation: Any = {}  # while one is unfinished
        self.refusal: Check | None = None  # why almost nothing could be checked
        self.unread: dict[str, str] = {}  # subject -> why it could not be checked

    def bundle(self) -> TrustBundle:
        """Return the roots for the checks of certificates. This loads the certificate library, which is slow."""
        from msgspec.json import decode  # noqa: PLC0415
        from msgspec.structs import replace  # noqa: PLC0415

        from caserver.pki.diagnosis import TrustBundle  # noqa: PLC0415

        bundle = decode(self.roots.body, type=TrustBundle)
        if not bundle.roots:
            return bundle
        return replace(bundle, cluster_id=str(self.roots.json()["Roots"][0].get("ExternalTrustDomain", "")))

    @property
    def has_mldsa_root(self) -> bool:
        """Whether the trust bundle has an ML-DSA root, active or not."""
        return any(each.get("PrivateKeyType") == MLDSA for each in self.roots.json()["Roots"])

    def check_all(self, *, with_key_exchange: bool = False) -> list[Check]:
        """Return the checks of the whole CA. The key exchange is never a fault, and costs a request to each server."""
        cluster = self._check_cluster()
        # A revocation shortens the chains on purpose, and advice to withdraw a root would skip its waits.
        is_shortened = self.revocation.get("Step") == "shorten"
        return [
            self.clock,
            *(() if is_shortened else self._with_confirmations(self._check_chains())),
            *cluster,
            *self._check_algorithms(with_key_exchange=with_key_exchange),
        ]

    def _check_algorithms(self, *, with_key_exchange: bool) -> list[Check]:
        has_p224_root = any(each.get("PrivateKeyBits") == _P224 for each in self.roots.json()["Roots"])
        if self.refusal or not (with_key_exchange or self.has_mldsa_root or has_p224_root):
            return []
        found = self._optional(ALGORITHMS, stale="")
        return [
            *([check_key_exchange(found)] if with_key_exchange else ()),
            *(check_signatures(found) if self.has_mldsa_root else ()),
            *check_bundle_form(found),
        ]

    def _check_chains(self) -> Check:
        """Take the server's check of the chains. If the server is too old or refuses, run the same check here, which is slow."""
        if found := not self.refusal and self._optional("/v1/connect/ca/chains", stale=""):
            fails_at = found["FailsAt"] and datetime.fromisoformat(found["FailsAt"])
            return Check("chains", found["Result"], found["Remedy"], fails_at, found["IsWarning"])
        from caserver.pki.diagnosis import check_bundle  # noqa: PLC0415

        return check_bundle(self.bundle(), self.now)

    def _with_confirmations(self, chains: Check) -> list[Check]:
        """Add the evidence of the holders to a chain that fails only with former roots.

        Confirmations make it a warning, but never a success: the servers do not know every program that verifies leaves.
        """
        holders = self.holders
        if is_released() or not chains.remedy or chains.is_warning or not holders or is_anyone_behind(holders):
            return [chains]
        from caserver.pki.diagnosis import check_bundle  # noqa: PLC0415

        of_active = check_bundle(self.bundle(), self.now, all_know_active=True)
        if of_active.remedy and not of_active.is_warning:  # no withdrawal helps, and chains may name the active root
            return [chains]
        is_confirmed = bool(holders["Confirmed"]) and not (holders["Written"] or holders["Unable"])
        evidence = _ALL_CONFIRMED if is_confirmed else f"no holder is known to be behind: {holder_counts(holders)}"
        of_former = Check("chains", chains.result, f"{evidence}. {_END_OLD_ROOTS}", is_warning=is_confirmed)
        return [of_former, of_active] if of_active.remedy else [of_former]

    def _check_cluster(self) -> list[Check]:
        api = self._api
        problems = health_document(api, "/v1/status/ready")["Degraded"]
        is_led = all(each["Code"] != "NoLeader" for each in problems)
        query = {} if is_led else {"stale": ""}  # a server without a leader would wait for an election
        try:
            self.health = health_document(api, "/v1/operator/autopilot/health", **query)
            self.forecast = health_document(api, "/v1/connect/ca/forecast", **query)
            with suppress(NoLevels):
                self.upgrade = read_upgrade(api, **query)
        except CommandFailed as exc:
            return self._check_refused(exc, problems)
        unchecked = ", ".join(self.forecast["UncheckedServers"])
        if unchecked and all(each["Healthy"] for each in self.health["Servers"]):  # otherwise a check names the server
            self.unread["some HTTPS certificates"] = f"no answer from {unchecked}"
        known = self.health.get("Degraded", [])  # by the leader; it alone watches the provider
        if is_led and any(problem["Code"] == _REVOKING for problem in (*known, *problems)):
            self.revocation = unfinished_revocation(api)
        covered = {"ServerUnreachable", *ca_health.NAMED_FOR_OPERATORS.intersection(each["Code"] for each in known)}
        problems = [each for each in problems if each not in known and each["Code"] not in covered]
        return [
            *ca_health.check_servers(self.health),
            *([ca_health.check_releases(self.upgrade)] if self.upgrade else ()),
            *(self._check_problems("CA", known) if is_led else ()),
            *self._check_problems("this server", problems),
            *ca_health.check_expiry(self.forecast),
            *ca_health.check_secret(self._optional("/v1/operator/keyring", stale="")),
            *check_service_names(self._services()),
            *self._check_production(),
            *self._check_hosts(),
            *check_inherited_tokens(api),
            *check_issuer(api),
            *(ca_health.check_cleanups(self._cleanups(), known) if is_led else ()),
            *(self._check_holders(query) if self.roots.json()["Roots"] else ()),
        ]

    def _check_problems(self, name: str, problems: list[Any]) -> list[Check]:
        """Check the ``Degraded`` of an answer. If the leader finishes a revocation, its remedy depends on what blocks it."""
        checks = ca_health.check_problems(name, problems)
        for place, problem in enumerate(problems):
            if problem["Code"] == _REVOKING and self.revocation.get("Finishes"):
                checks[place] = checks[place]._replace(remedy=revocation_remedy(self.revocation))
        return checks

    def _check_refused(self, failure: CommandFailed, problems: list[Any]) -> list[Check]:
        """Return why the cluster could not be checked, and the ``problems`` that need no token."""
        if not (may_lack_root(failure) and (why := why_no_root(self._api))):
            self.refusal = _refusal(failure)
            return [self.refusal, *ca_health.check_problems("this server", problems)]
        self.refusal = Check("CA", "that needs a token", why)
        others = [each for each in problems if each["Code"] != "CANotInitialized" and each["Reason"] != why]
        return [Check("CA", NO_TOKENS, why), *(ca_health.check_problems("this server", others) if others else ())]

    def _check_holders(self, query: dict[str, str]) -> list[Check]:
        """Check the holders, and the time of a revocation; nothing on a server that is too old to know them."""
        try:
            self.holders = found = self._api.get("Error reading the holders", "/v1/connect/ca/holders", **query)
        except CommandFailed as exc:
            is_old = status_of(exc) == HTTPStatus.NOT_FOUND
            self.unread[_REPORTS] = TOO_OLD if is_old else str(exc)
            return [] if is_old else [Check("holders", f"not checked: {exc}", "try again", is_warning=True)]
        if any(0 < (each["MaxLevel"] or 0) < _REPORTS_LEVEL for each in self.upgrade.get("Servers", ())):
            self.unread[_REPORTS] = TOO_OLD
        blockers = check_blockers(found, level_of(self.roots.headers))
        return [
            *check_holders(found, self.now),
            *blockers,
            check_revocation(found, settle=SETTLE, pause=AGENT_PAUSE),
        ]

    def _check_hosts(self) -> list[Check]:
        """Check the hosts; nothing without ACLs or acl:read, or on a server of a former release."""
        try:
            self.hosts = self._api.get("", "/v1/acl/hosts/status", stale="")
        except CommandFailed as exc:
            reasons = {HTTPStatus.NOT_FOUND.value: TOO_OLD, HTTPStatus.FORBIDDEN.value: NO_ACL_READ}
            if status_of(exc) != HTTPStatus.UNAUTHORIZED:  # ACLs are off, so no host can join
                self.unread["the hosts"] = reasons.get(status_of(exc), str(exc))
        return ca_health.check_hosts(self.hosts)

    def _check_production(self) -> list[Check]:
        with suppress(CommandFailed):  # the check names the missing permission
            answer = self._api.call("", "GET", "/v1/agent/self")
            self.settings = answer.json().get("DebugConfig", {}) | {"Backups": answer.headers.get("X-Caserver-Backups")}
        return ca_health.check_production(self.health, self.settings)

    def _optional(self, path: str, **query: str) -> Any:
        """Return an answer; an empty one if the server cannot give it."""
        with suppress(CommandFailed):
            return self._api.get("", path, **query)
        return {}

    def _cleanups(self) -> Any:
        return self._optional("/v1/connect/ca/cleanup").get("Cleanups") or ()

    def _services(self) -> Iterator[str]:
        """Yield the names of services with live leaves; none if the server cannot list them."""
        for offset in range(0, _SERVICES_MAX, _PAGE):
            found = self._optional("/v1/connect/ca/leaves", stale="", limit=str(_PAGE), offset=str(offset))
            yield from (each["Service"] for each in found.get("Leaves", ()))
            if len(found.get("Leaves", ())) < _PAGE:
                return


def _refusal(failure: CommandFailed) -> Check:
    remedy = "try again, with a token that has operator:read: -token-file=FILE"
    if is_unknown_token(failure.__cause__):
        remedy += "; if the token is right, the servers may have started empty: caserver help restore"
    return Check("CA", str(failure), remedy)
