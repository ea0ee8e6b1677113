"""Opens the sandbox of a server's unit for the PKCS#11 module in its settings, and no further than that module needs."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePath

from caserver.cli.files.places import UNITS
from caserver.cli.printers.output import complain
from caserver.cli.setup.installed import Installed
from caserver.cli.setup.machine import Machine, unit_word
from caserver.common.files import read_regular

_DROP_IN = f"{UNITS}/caserver.service.d/hsm.conf"  # systemd reads override.conf of `systemctl edit` later, so that wins
_SOFTHSM_SETTINGS = ("/etc/softhsm/softhsm2.conf", "/etc/softhsm2.conf")  # Debian, Red Hat
_LABEL_BYTES = 32  # a token pads its label with spaces
DEVICES = """\
PrivateDevices=no
# Before systemd 252, ProtectClock=yes closes all devices but the clock. The service has no capability to set it anyway.
ProtectClock=no
"""


@dataclass(frozen=True, slots=True)
class _Needs:
    """The settings that a module needs beyond those of the unit."""

    groups: tuple[str, ...] = ()  # as Debian names them
    writes: tuple[str, ...] = ()
    has_device: bool = True


def plan_hsm(machine: Machine, settings: Installed) -> None:
    """Plan the drop-in for ``connect.pkcs11``, or its removal if the settings have no such block any more."""
    module = settings.text("connect.pkcs11.module")
    if not module:
        if settings.is_complete:
            machine.remove_stamped(_DROP_IN)
        return
    needs = _needs(machine, module)
    groups = [each for each in needs.groups if not machine.execute(["getent", "group", each])[0]]
    if not groups:  # another distribution: take the group of the directory, unless that is root's
        places = [each for each in map(machine.at, needs.writes) if os.path.isdir(each)]  # noqa: PTH112 - may be closed
        groups = sorted(map(str, {each.stat().st_gid for each in places} - {machine.root.stat().st_gid}))
    lines = [f"SupplementaryGroups={each}\n" for each in groups]
    lines += [f"ReadWritePaths={unit_word(f'-{each}')}\n" for each in needs.writes]
    machine.stamped(_DROP_IN, "".join(["[Service]\n", *lines, DEVICES if needs.has_device else ""]))
    if not needs.has_device:
        _plan_token(machine, needs.writes[0], settings.text("connect.pkcs11.token"))


def _needs(machine: Machine, module: str) -> _Needs:
    name = f"{PurePath(module).name} {PurePath(os.path.realpath(machine.at(module))).name}".lower()
    if "softhsm" in name:
        return _Needs(("softhsm",), (_token_directory(machine),), has_device=False)
    if "tpm2" in name:
        return _Needs(("tss",), ("/etc/tpm2_pkcs11",))
    if "opencryptoki" in name:
        return _Needs(("pkcs11",), ("/var/lib/opencryptoki", "/run/lock/opencryptoki", "/var/log/opencryptoki"))
    return _Needs()


def _token_directory(machine: Machine) -> str:
    texts = "\n".join(machine.read(each) or "" for each in _SOFTHSM_SETTINGS)
    found = re.search(r"(?m)^[ \t]*directories\.tokendir[ \t]*=[ \t]*(/[^#\n]*)", texts)
    return os.path.normpath(found[1].strip()) if found else "/var/lib/softhsm/tokens"


def _plan_token(machine: Machine, directory: str, label: str) -> None:
    """Plan to give the token of SoftHSM to the service, if root has made it. SoftHSM closes a token to all other users."""
    root = machine.root.stat().st_uid
    for token in sorted(machine.at(directory).glob("*")):
        if token.is_symlink() or not _has_label(token, label):
            continue
        owners = {each.lstat().st_uid for each in (token, *token.glob("*"))}
        if set(map(str, owners - {root})) - {machine.execute(["id", "-u", "caserver"])[1]}:
            complain(
                f"Warning: the token in {token} belongs to another user; the user caserver must be able to write it"
            )
        elif root in owners:
            machine.command("chown", "-R", "caserver", str(token))


def _has_label(token: Path, label: str) -> bool:
    padded = _LABEL_BYTES.to_bytes(8) + label.encode().ljust(_LABEL_BYTES)  # after its length
    with suppress(OSError):
        return padded in read_regular(token / "token.object")
    return False
