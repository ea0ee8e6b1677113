"""A command reports a fact that it could not learn as unknown."""

from datetime import UTC, datetime

from caserver.cli.ca.blockers import rotation_blockers
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.doctor_printer import DoctorPrinter, Examination
from caserver.cli.frame.flags import Parsed
from caserver.health.facts import Gap
from caserver.health.judgement import Judgement
from caserver.pki.checks import Check


def test_doctor_does_not_say_that_all_checks_have_passed_if_it_could_not_make_one(capsys):
    judgement = Judgement([Check("clock", "fine")], {"hosts": Gap("the token lacks acl:read")})

    DoctorPrinter().result(Parsed(), Examination(judgement, datetime.now(UTC)))

    assert capsys.readouterr().out.splitlines()[-1] == "Unknown: could not check hosts."


def test_the_plan_of_a_rotation_says_that_unknown_holders_block():
    blockers = {"Total": 0, "Vanished": 0, "Named": [], "Skippable": 0, "Unknown": "n1 has crashed", "Unsure": 0}

    paragraphs = rotation_blockers({"Blockers": blockers}, Retry(), skips_away=True, is_cross_signed=True)

    assert paragraphs == ["Unknown holders block -wait: n1 has crashed."]
