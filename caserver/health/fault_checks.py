"""Turns a fault into a finding, with the remedy that fits the whole cluster."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.health.codes import finding, usual_remedy
from caserver.health.facts import Facts
from caserver.health.faults import Fault
from caserver.health.quorum import SAVE_STATE, replace_data
from caserver.pki.checks import Check
from caserver.remedies import Remedy, outside, run

CA = "CA"
HERE = "this server"
DATA_LOST = "DataLost"


def check_fault(name: str, fault: Fault, server: str, facts: Facts) -> Check:
    """Return the finding for a fault that ``server`` has reported."""
    text = f"{fault.code}: {fault.reason}"
    if fault.code == DATA_LOST:
        return finding(fault.code, name, text, _replace_data(server, facts), lasted=fault.lasted, subject=server)
    remedy = _with_precautions(fault, fault.remedy or usual_remedy(fault.code, server), facts)
    return finding(fault.code, name, text, remedy, lasted=fault.lasted)


def _replace_data(server: str, facts: Facts) -> Remedy:
    if not facts.is_led:  # a backup needs the leader
        return outside("stop no server, and repair the other problems first")
    if facts.silent:  # it is unknown whether those servers have their data
        return SAVE_STATE.then(outside("repair the other problems"))
    lost = sum(any(fault.code == DATA_LOST for fault in each.faults) for each in facts.conditions)
    down = [each["Name"] for each in facts.servers if not each["Healthy"]]
    return replace_data(server, servers=len(facts.servers), lost=lost, down=[name for name in down if name != server])


def _with_precautions(fault: Fault, remedy: Remedy, facts: Facts) -> Remedy:
    """A withdrawal breaks the services that still have the root. Only the census knows them, and no single fault."""
    if fault.code != "RootDistrusted" or not fault.subject:
        return remedy
    plan = run("roots withdraw -dry-run", fault.subject, to="see which services would break").then(remedy)
    is_early = facts.holders is not None and facts.holders["HoldersBehind"]
    return run("holders -wait", to="wait until all services have the new root").then(plan) if is_early else plan


def plain_among_sealed(seals: Mapping[str, bool | None]) -> list[Fault]:
    """Name each server that was left out when the others were sealed: its disk is still the whole CA. None is unknown."""
    sealed = min((name for name, each in seals.items() if each), default="")
    return [
        Fault(
            "SecretNotSealed",
            f"{name} stores a plain secret, although {sealed} has commands to seal it",
            usual_remedy("SecretNotSealed", name),
        )
        for name, each in sorted(seals.items())
        if sealed and each is False
    ]
