"""``caserver connect ca doctor``: only the lines of the checks. It does not wait for a first election."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from caserver.cli.ca.doctor import DOCTOR, doctor
from caserver.cli.ca.doctor_printer import DoctorPrinter, Examination
from caserver.cli.calls.api import API
from caserver.cli.files.folder_check_names import FOLDER
from caserver.cli.frame.flags import Parsed
from caserver.cli.released.checkup import FrozenCheckup
from caserver.health.algorithms import KEY_EXCHANGE
from caserver.health.facts import Gap
from caserver.health.signing import SIGNING
from caserver.pki.checks import Check

_INFORMING = (KEY_EXCHANGE, SIGNING, FOLDER)


class FrozenDoctorPrinter(DoctorPrinter):
    """Prints the lines that scripts rely on."""

    def _shown(self, found: Examination) -> list[Check]:
        """Leave out later checks that only inform, and the caveats: for scripts, a warning means an unchecked program."""
        return [check for check in found.judgement.checks if check.remedy or check.name not in _INFORMING]

    def _ending(self, checks: list[Check], unread: Mapping[str, Gap]) -> str:
        return ""


def _look_at_once(_parsed: Parsed, api: API) -> FrozenCheckup:
    return FrozenCheckup(api)


COMMANDS = (replace(DOCTOR, run=partial(doctor, first_look=_look_at_once, printer=FrozenDoctorPrinter())),)
