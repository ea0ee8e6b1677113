"""Gives the unit of the workload agent the proxy of ``install``. A unit does not see the variables of a shell."""

from __future__ import annotations

import re

from caserver.cli.files.places import MACHINE_STRING, UNITS
from caserver.cli.setup.machine import Machine
from caserver.client.tunnel import was_needed
from caserver.common.file_types import exists
from caserver.common.net.proxy import Proxy


def plan_proxy(machine: Machine, proxy: Proxy, *, has_machine_string: bool = False) -> None:
    """Plan the variables of the unit, if the join went through the proxy now or in an earlier run.

    A host that needs no proxy gets none, because the commands of ``exec`` inherit the variables. With a machine string,
    only the agent connects, so the need is unknown and the unit always gets them.
    """
    folder = f"{UNITS}/{machine.unit}.service.d"
    variables = f"{folder}/proxy.env"  # every user can read Environment= of a unit, and so its password
    joins_itself = has_machine_string or exists(machine.at(MACHINE_STRING))
    if not (proxy.url and (joins_itself or was_needed() or exists(machine.at(variables)))):
        return
    text = f"HTTPS_PROXY={_quoted(proxy.url)}\nNO_PROXY={_quoted(proxy.no_proxy)}\n"
    machine.file(
        variables,
        text,
        0o600,
        shown="(HTTPS_PROXY and NO_PROXY of this shell)",
        own=r'HTTPS_PROXY="[^\n]*\nNO_PROXY="[^\n]*\n',
    )
    machine.file(f"{folder}/proxy.conf", f"[Service]\nEnvironmentFile=-{variables}\n")


def _quoted(value: str) -> str:
    return '"' + re.sub(r'["\\$`]', r"\\\g<0>", value) + '"'
