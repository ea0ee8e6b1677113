"""The files with the former identities of checked programs."""

from caserver.client.client import ClientSettings
from caserver.client.leaf import Identities
from caserver.workload.given import given_file
from caserver.workload.restart import recall
from caserver.workload.settings import Workload, read_settings


def agent(state_file, **checks):
    workloads = {name: {"socket": f"/run/{name}.sock", "check": address} for name, address in checks.items()}
    return read_settings([], client=ClientSettings(), workloads=workloads, flags={"state_file": str(state_file)})


def test_a_start_deletes_the_keys_of_removed_services_but_not_those_of_another_agent(tmp_path):
    state = tmp_path / "state[1]"
    before, other = agent(state, web="127.0.0.1:1", db="127.0.0.1:2"), agent(tmp_path / "state1", db="127.0.0.1:3")
    files = [given_file(each, one.state_file) for one in (before, other) for each in one.workloads]
    for each in files:
        each.touch()

    recall(agent(state, web="127.0.0.1:1"), Identities())

    assert [each.exists() for each in files] == [True, False, True]


def test_a_start_deletes_the_keys_in_a_directory_when_its_check_is_gone(tmp_path):
    web = {"directory": str(tmp_path)}
    checked, unchecked = (
        read_settings([], client=ClientSettings(), workloads={"web": each})
        for each in ({**web, "check": "127.0.0.1:1"}, web)
    )
    (file := given_file(checked.workloads[0], None)).touch()

    recall(checked, Identities())
    assert file.exists()
    recall(unchecked, Identities())
    assert not file.exists()


def test_beside_a_state_file_the_keys_outlast_a_change_of_the_directory(tmp_path):
    places = (None, tmp_path / "old", tmp_path / "new")

    assert len({given_file(Workload("web", directory=each), tmp_path / "state") for each in places}) == 1
