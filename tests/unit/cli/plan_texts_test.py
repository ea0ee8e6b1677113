"""The plan of a change of the CA, under a short name."""

import json

from caserver.cli import main
from tests.testkit.doubles.scripted import scripted_server


def test_a_plan_shortens_the_id_of_a_root_but_no_value_of_a_setting(capsys):
    label = ":".join(["ab"] * 20)
    root = ":".join(["cd"] * 20)
    plan = {
        "Effect": "store",
        "Changes": [{"Key": "KeyLabel", "From": "", "To": label, "Omitted": False}],
        "Effects": [f"The root {root} stays."],
        "Reason": "",
        "Steps": [],
        "Permissions": [],
        "Warnings": [],
    }
    with scripted_server() as server:
        server.answers(json.dumps(plan))
        assert main(["config", "set", "-dry-run", f"-http-addr={server.address}", f"KeyLabel={label}"], {}) == 0

    printed = capsys.readouterr().out
    assert label in printed
    assert "The root cd:cd:cd:cd stays." in printed
