"""The remedies for a host that needs a new key. Only a join makes one, and the machine then is a new host."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path

from caserver.remedies import Remedy, outside, run, runbook


def invitation(services: Sequence[str], *flags: str, to: str = "") -> Remedy:
    """Return the command that creates a join token for all these services."""
    return run("invite", *(f"-service={service}" for service in services), *flags, to=to)


def _installation(file: str, service: str) -> str:
    return shlex.join(["caserver", "install", f"-join-file={file}", f"-service={service}"])


def join_again(services: Sequence[str], join_file: Path | None) -> Remedy:
    """Return how the machine of an agent joins again. ``join_file`` is the setting of that agent."""
    file = f"{services[0]}.join".lstrip("-")
    step = (
        f"copy that file to {join_file} on this host, and restart the agent"
        if join_file
        else f"copy that file to this host, and give it to `{_installation(file, services[0])}`, or to -join-file of the agent"
    )
    return invitation(services, f"-out={file}").then(outside(step))


def end_shared_key(
    host: str, services: Sequence[str], dns_names: Sequence[str], addresses: Sequence[str], *, has_jwt: bool
) -> Remedy:
    """Return how to end a key that several machines have had. A copy may remain anywhere, so the original needs a new key, too.

    The deletion comes last, so that no machine is without a key. The names are as in ``caserver invite``.
    """
    if has_jwt:
        remedy = run("hosts delete -rejoin", host, to="end the copied key and let each machine join with its own JWT")
    else:
        file, names = f"{host}.join", [*(f"-dns={each}" for each in dns_names), *(f"-ip={each}" for each in addresses)]
        flags = f"-host-name={host[:50]}-new", *names, *(["-shared"] if names else []), f"-out={file}"
        joins = (
            f"on the original machine, give that file to `{_installation(file, services[0])}` or to -join-file of its agent, "
            f"and join each copy that is still {host} under a name of its own"
        )
        remedy = invitation(services, *flags, to=f"replace the key of {host}").then(outside(joins))
        remedy = remedy.then(run("hosts delete", host, to="end the copied key"))
    return remedy.otherwise(runbook("stolen-host"), "if the key was stolen")
