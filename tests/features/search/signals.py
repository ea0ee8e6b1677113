"""Reads what an operator sees: the documents of the API, and the checks that ``doctor`` makes of them."""

from dataclasses import dataclass

from caserver.health.holders import check_holders
from tests.features.search.cluster import CA


@dataclass(frozen=True)
class Signal:
    source: str
    lines: tuple  # that name holders as behind, cut off, skipped or unverified
    has_doubt: bool = False  # it says that it does not know all holders

    def names(self, holder):
        titles = holder.name, f"{holder.service} on unknown holders"
        return any(title in line for title in titles for line in self.lines)

    def shows(self, holder):
        return self.has_doubt or self.names(holder)


def named(document, *groups):
    """Return the holders in some groups of a document."""
    return _lines(holder for group in groups for holder in document[group]["Named"])


def _lines(holders):
    return tuple(f"{holder['Service']} on {holder['Holder']}" for holder in holders)


def of_revocation(document):
    lines = (*_lines(document["Behind"]), *named(document, "Skipped", "Unverified", "CutOff"))
    return Signal("revoke", lines, bool(document["Unknown"]))


def of_result(document):
    """Return the signal of a revocation if it claims success."""
    return [] if document["RootIDs"] or document["ValidUntil"] else [of_revocation(document)]


async def read_all(world):
    """Return the signals that an operator can ask for at any time."""
    holders = await world.cluster.get(f"{CA}/holders")
    hosts = await world.cluster.get("/v1/acl/hosts")
    return [_of_holders(holders), _of_doctor(holders, world.clock.now()), _of_hosts(hosts, world)]


def _of_holders(document):
    lines = (*_lines(document["Holders"]), *named(document, "Unverified", "CutOff"))
    return Signal("holders", lines, _has_unknown(document))


def _of_doctor(document, now):
    """Unknown holders and an unknown presence are in its check of the next revocation."""
    lines = tuple(check.result for check in check_holders(document, now))
    return Signal("doctor", lines, _has_unknown(document) or bool(document["Blockers"]["Unsure"]))


def _has_unknown(document):
    return bool(document["Unknown"] or document["Blockers"]["Unknown"])


def _of_hosts(document, world):
    """The list says nothing about a holder that is no host."""
    fine = {host["Name"] for host in document if not (host.get("Problems") or host.get("Unverified"))}
    return Signal("hosts", tuple(holder.name for holder in world.holders if holder.name not in fine))
