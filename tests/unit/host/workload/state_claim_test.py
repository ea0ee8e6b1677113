"""Several agents are given one state file."""

from contextlib import ExitStack, closing

import pytest

from caserver.client import ClientSettings
from caserver.host.workload.given import given_files
from caserver.host.workload.settings import read_settings
from caserver.host.workload.state_claim import StateClaim, state_files


@pytest.fixture
def home(tmp_path):
    return tmp_path / "not yet there"


@pytest.fixture
def settings(tmp_path, home):
    def of(*services, name="state"):
        workloads = {each: {"directory": str(tmp_path / each)} for each in services}
        return read_settings([], client=ClientSettings(), flags={"state_file": str(home / name)}, workloads=workloads)

    return of


def started(*agents):
    """Return the state files of agents that start in this order. Each is a mark with settings."""
    with ExitStack() as running:
        return [running.enter_context(closing(StateClaim(mark))).applied(each).state_file for mark, each in agents]


def test_another_agent_gets_its_own_file_and_keeps_it_in_any_order_and_with_other_services(settings, home):
    files = started(("a", settings("web", "api")), ("b", settings("api", "db")), ("c", settings("mail")))
    first, second, _ = files
    assert (first, len({*files}), second.parent) == (home / "state", 3, home)
    for file in files:
        file.touch()

    assert started(("b", settings("queue")), ("a", settings("web"))) == [second, first]
    assert state_files(home, second) == sorted(files)


def test_a_join_finds_the_files_of_all_agents_beside_a_file_with_another_name(settings, home):
    files = started(*((mark, settings("web", name="[own]")) for mark in "abc"))
    for file in files:
        file.touch()

    assert state_files(home, files[0]) == state_files(home, files[1]) == sorted({*files, home / "state"})


def test_agents_that_want_no_file_get_none(settings, home):
    home.mkdir()
    (home / "state").symlink_to("/dev/null")

    assert started(("a", settings("web")), ("b", settings("api"))) == [home / "state"] * 2
    names = [StateClaim(mark).applied(settings("web")).claimed for mark in "abba"]
    assert names[0] == names[3] != names[1] == names[2]
    assert StateClaim("a").named(settings("web")).claimed == names[0]  # for a run with -once
    (workload,) = settings("web").workloads
    assert [each.parent for each in given_files(workload, home / "state")] == [workload.directory]


def test_a_successor_and_an_agent_with_another_file_keep_their_settings(settings, home):
    files = started(("a", settings("web")), ("a", settings("api")), ("b", settings("db", name="other")))

    assert [each.name for each in files] == ["state", "state", "other"]
    assert started(("b", settings("db"))) == [home / "state"]


def test_a_reload_keeps_the_file_and_the_lock(settings, home):
    with closing(StateClaim("a")) as first, closing(StateClaim("b")) as second:
        first.applied(settings("web"))
        own = second.applied(settings("api")).state_file

        assert first.applied(settings("db")).state_file == home / "state"
        assert second.applied(settings("mail")).state_file == own
        assert started(("c", settings("db"))) != [home / "state"]
        first.close()
        assert second.applied(settings("mail")).state_file == own
