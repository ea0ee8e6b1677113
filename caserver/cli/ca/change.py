"""The request that changes a root. ``rotate.py`` and ``root_change.py`` have its commands."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple, Never

from caserver.cli.ca.consent import consent_query
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import DRY_RUN, Flag, Parsed, Takes
from caserver.cli.printers.output import format_flag
from caserver.client import Answer

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan

FORMAT = format_flag("text", "json")
ALLOW_WITHDRAWN = Flag(
    "allow-withdrawn-root",
    "Use a withdrawn root again, if the key of that root is safe. Every intermediate that the cluster had below the root must "
    "have expired before the new intermediate becomes valid. Upgrade workload agents of release 0.2.0 first.",
    takes=Takes.NOTHING,
)
WITHOUT_CROSS_SIGNING = Flag(
    "force-without-cross-signing",
    "Rotate the root without a cross-signed certificate. Clients reject new leaves until they have fetched the new root.",
    takes=Takes.NOTHING,
)


class Change(NamedTuple):
    """A change of the CA, other than of its settings."""

    route: Endpoint[Plan, Never]
    is_plan: bool
    without_cross_signing: bool
    allows_withdrawn_root: bool
    consent: Mapping[str, str]
    root: str | None
    chain: bytes | None

    @classmethod
    def parse(
        cls, parsed: Parsed, route: Endpoint[Plan, Never], *, root: str | None = None, chain: bytes | None = None
    ) -> Change:
        """Read the flags that these commands share."""
        return cls(
            route,
            is_plan=parsed.switch(DRY_RUN.name),
            without_cross_signing=parsed.switch(WITHOUT_CROSS_SIGNING.name),
            allows_withdrawn_root=parsed.switch(ALLOW_WITHDRAWN.name),
            consent=consent_query(parsed),
            root=root,
            chain=chain,
        )

    def send(self, api: API) -> Plan | None:
        """Make the change, or only ask for its plan."""
        switches = {
            "plan": self.is_plan,
            "without-cross-signing": self.without_cross_signing,
            "allow-withdrawn-root": self.allows_withdrawn_root,
        }
        query = dict(self.consent) | {name: "true" for name, is_on in switches.items() if is_on}
        if self.root is not None:
            query["root"] = self.root
        return plan_in(
            api.call(Action("change the CA"), self.route.method, self.route.path, query=query, body=self.chain)
        )


def plan_in(answer: Answer) -> Plan | None:
    """Return the plan in the answer to any change; None for Consul, which answers without a body."""
    return routes.PUT_CA_PLAN.decode(answer) if answer.body else None


def exit_code(plan: Plan | None) -> int:
    """Return 1 if the change would be refused."""
    return 1 if plan and plan.get("Faults") else 0
