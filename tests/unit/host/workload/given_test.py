"""The files with the former identities of checked programs."""

from caserver.client.client import ClientSettings
from caserver.client.leaf import Identities
from caserver.host.workload.given import given_files, write_given
from caserver.host.workload.restart import recall
from caserver.host.workload.settings import Workload, read_settings


def agent(state_file, **checks):
    workloads = {name: {"socket": f"/run/{name}.sock", "check": address} for name, address in checks.items()}
    return read_settings([], client=ClientSettings(), workloads=workloads, flags={"state_file": str(state_file)})


def test_a_start_deletes_the_keys_of_removed_services_but_not_those_of_another_agent(tmp_path):
    state = tmp_path / "state[1]"
    before, other = agent(state, web="127.0.0.1:1", db="127.0.0.1:2"), agent(tmp_path / "state1", db="127.0.0.1:3")
    files = [given_files(each, one.state_file)[0] for one in (before, other) for each in one.workloads]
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
    (file := given_files(checked.workloads[0], None)[0]).touch()

    recall(checked, Identities())
    assert file.exists()
    recall(unchecked, Identities())
    assert not file.exists()


def test_beside_a_state_file_the_keys_outlast_a_change_of_the_directory(tmp_path):
    places = (None, tmp_path / "old", tmp_path / "new")

    assert len({given_files(Workload("web", directory=each), tmp_path / "state")[0] for each in places}) == 1


def test_a_start_with_a_new_state_file_keeps_the_keys_in_the_directory(tmp_path):
    web = {"web": {"directory": str(tmp_path), "check": "127.0.0.1:1"}}
    settings = read_settings([], client=ClientSettings(), workloads=web, flags={"state_file": str(tmp_path / "state")})
    (file := given_files(settings.workloads[0], None)[0]).touch()

    recall(settings, Identities())

    assert file.exists()


def test_the_keys_stay_in_the_directory_while_the_better_place_cannot_be_written(tmp_path):
    (blocked := tmp_path / "no directory").touch()
    paths = given_files(Workload("web", directory=tmp_path), blocked / "state")
    paths[1].touch()

    write_given(paths, [])

    assert paths[1].exists()
