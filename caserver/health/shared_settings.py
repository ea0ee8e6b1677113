"""The settings that must be equal on all servers, and must not change unnoticed."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping

from caserver.health.facts import Facts
from caserver.health.faults import Fault
from caserver.remedies import Remedy, outside

_CODES = {"datacenter": "DatacenterDiffers"}  # the other settings are only warnings
_UNDO = outside("put the former value back on each server whose file was changed, and restart those one at a time")
_SPREAD = outside("give all servers the new value, and restart them one at a time")


def _known_to_clients(preparation: str) -> Remedy:
    """Return the remedy for a setting that hosts keep from their join. The same new value everywhere would cut them off."""
    return _UNDO.otherwise(outside(preparation).then(_SPREAD), "only if the change is intended")


_REMEDIES = {  # unless any equal value will do
    "ports.https": _known_to_clients(
        "give each agent the setting servers with the former and the new addresses, which it needs from then on, reload the "
        "agents, and tell your partners and admin shells"
    ),
    "tls.auto": _known_to_clients(
        "give each agent and admin shell a ca_file with both the former and the new CA, reload the agents, and tell your partners"
    ),
    "addresses.https": outside(
        "add each server's own address to its addresses.https, in the same quotes and after a space, and restart the changed "
        "servers one at a time"
    ),
}


def setting_faults(facts: Facts) -> list[Fault]:
    """Return a fault for each setting in which the servers differ, and for a change of their datacenter."""
    addresses = dict(_other_addresses(facts))
    found = [*addresses.values(), *_differences(facts, misplaced=addresses)]
    return found if any(each.code == "DatacenterDiffers" for each in found) else [*found, *_renaming(facts)]


def _other_addresses(facts: Facts) -> Iterator[tuple[str, Fault]]:
    """Servers try several addresses of a peer, so a wrong one breaks no link. But hosts get it, and certificates name it."""
    witnesses = defaultdict[str, defaultdict[str, list[str]]](lambda: defaultdict(list))
    for condition in facts.conditions:
        for name, host in condition.hosts_of_servers if condition.serves_https else ():
            witnesses[name][host].append(condition.server)
    for name, by_host in sorted(witnesses.items()):
        if len(by_host) > 1:
            reason = f"the servers give hosts different addresses for {name} ({_by_value(by_host)}), and a wrong one would fail"
            step = (
                f"write the address at which hosts reach {name} into its `peer` block on all servers (behind NAT, also set "
                f"bind_addr on {name}), and restart the changed servers one at a time"
            )
            yield name, Fault("SettingsDiffer", reason, outside(step))


def _by_value(servers: Mapping[str, Iterable[str]]) -> str:
    return "; ".join(f"{value} on {', '.join(sorted(names))}" for value, names in sorted(servers.items()))


def _differences(facts: Facts, *, misplaced: Container[str]) -> Iterator[Fault]:
    """The state does not have these settings, so no rule can say which server is wrong."""
    servers = defaultdict[tuple[str, str], defaultdict[str, list[str]]](lambda: defaultdict(list))
    for condition in facts.conditions:
        for each in condition.shared:
            if not (
                each.key == "addresses.https" and condition.server in misplaced
            ):  # it only seems to listen elsewhere
                servers[each.key, each.harm][each.value].append(condition.server)
    for (key, harm), by_value in servers.items():
        if len(by_value) > 1:
            reason = f"the servers differ in the setting {key} ({_by_value(by_value)}), so {harm}"
            yield Fault(_CODES.get(key, "SettingsDiffer"), reason, _REMEDIES.get(key))


def _renaming(facts: Facts) -> Iterator[Fault]:
    """A change on a minority of the servers has corrected those."""
    changed = [each for each in facts.conditions if each.former_datacenter]
    for former, count in Counter(each.former_datacenter for each in changed).items():
        if facts.servers and 2 * count > len(facts.servers):
            names = ", ".join(sorted(each.server for each in changed))
            reason = (
                f'the setting datacenter of {names} is no longer "{former}", so new leaves have other SPIFFE IDs than '
                "the leaves that services still use"
            )
            undo = outside(f'set datacenter = "{former}" on every server, and restart one server at a time')
            adapt = outside("change your rules for SPIFFE IDs; this warning ends when the former leaves have expired")
            remedy = undo.given("if the change is a mistake").otherwise(adapt, "if it is intended")
            yield Fault("DatacenterChanged", reason, remedy)
