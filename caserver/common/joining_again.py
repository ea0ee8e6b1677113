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


def join_again(services: Sequence[str], join_file: Path | None, keyless_host: str | None = None) -> Remedy:
    """Return how the machine of an agent joins again. ``join_file`` is the setting of that agent.

    ``keyless_host`` is the ID of its host, if the key is lost. The deletion follows the join, because no revocation waits
    for a deleted host.
    """
    file = f"{services[0]}.join".lstrip("-")
    use = outside(
        f"copy the join file to {join_file} on this host, and restart the agent"
        if join_file
        else f"copy the join file to this host as {file}, and give it to `{_installation(file, services[0])}`, "
        "or to -join-file of the agent"
    )
    if not keyless_host:
        return invitation(services, f"-out={file}", to="invite it (add its former -host-name, -dns and -ip)").then(use)
    names = run("hosts read", f"-id={keyless_host}", to="see the names of the former host")
    with_names = (
        "invite the machine again (add a temporary -host-name that no other machine will need, "
        "and any former -dns and -ip together with -shared)"
    )
    # The join prints the same deletion. It bars the name, so that no automation invites a revoked machine under that name.
    deletion = run("hosts delete", f"-id={keyless_host}", to="invalidate the lost key")
    renaming = outside(
        "if the former host had a name, give it to the new host with -new-name of `caserver hosts update`"
    )
    replacement = names.then(invitation(services, f"-out={file}", to=with_names)).then(use)
    replacement = replacement.then(deletion).then(renaming)
    anew = "invite it (add the former -host-name, -dns and -ip, but not for a clone)"
    new_host = invitation(services, f"-out={file}", to=anew).then(outside("use the join file in the same way"))
    return replacement.given("if this machine is not a clone").otherwise(
        new_host, "if it is a clone or its host is already deleted"
    )


def join_lost_host(services: Sequence[str]) -> Remedy:
    """Return how a machine returns whose host a restore has lost. The cluster also forgets a revocation, so the operator decides."""
    file = f"{services[0]}.join"
    invite = invitation(services, f"-out={file}", to="invite it (add its former -host-name, -dns and -ip)")
    install = outside(f"give that file to `{_installation(file, services[0])}` on the machine")
    return invite.then(install).given("only if the machine is yours and was never revoked")


def end_shared_key(
    host: str, services: Sequence[str], dns_names: Sequence[str], addresses: Sequence[str], *, has_jwt: bool
) -> Remedy:
    """Return how to end a key that several machines have had. A copy may remain anywhere, so the original needs a new key, too.

    The deletion comes last, so that no machine is without a key. The names are as in ``caserver invite``.
    """
    if has_jwt:
        remedy = run(
            "hosts delete -rejoin", host, to="invalidate the shared key and let each machine join with its own JWT"
        )
    else:
        file = f"{host}.join"
        names = [*(f"-dns={each}" for each in dns_names), *(f"-ip={each}" for each in addresses)]
        flags = f"-host-name={host[:50]}-new", *names, *["-shared"] * bool(names), f"-out={file}"
        joins = (
            f"on the original machine, give that file to `{_installation(file, services[0])}` or to -join-file of its agent, "
            "and invite each remaining clone as a separate host"
        )
        remedy = invitation(services, *flags, to=f"replace the key of {host}").then(outside(joins))
        remedy = remedy.then(run("hosts delete", host, to="invalidate the shared key"))
    return remedy.otherwise(runbook("stolen-host"), "if the key was stolen")
