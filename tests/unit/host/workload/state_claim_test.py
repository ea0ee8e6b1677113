"""Several agents are given one state file."""

from contextlib import ExitStack, closing

import pytest

from caserver.client import ClientSettings
from caserver.host.workload.settings import read_settings
from caserver.host.workload.state_claim import StateClaim


@pytest.fixture
def settings(tmp_path):
    def of(*services, name="state"):
        workloads = {each: {"directory": str(tmp_path / each)} for each in services}
        return read_settings(
            [], client=ClientSettings(), flags={"state_file": str(tmp_path / name)}, workloads=workloads
        )

    return of


def started(*agents):
    """Return the state files of agents that start in this order."""
    with ExitStack() as running:
        return [running.enter_context(closing(StateClaim())).applied(each).state_file for each in agents]


def test_an_agent_of_other_services_gets_its_own_file_and_keeps_it_in_any_order(settings, tmp_path):
    first, second, third = started(settings("web"), settings("api", "db"), settings("mail"))
    assert (first, len({first, second, third}), second.parent) == (tmp_path / "state", 3, tmp_path)
    second.touch()

    assert started(settings("db", "api"), settings("web")) == [second, first]


def test_a_successor_and_an_agent_with_another_file_keep_their_settings(settings, tmp_path):
    files = started(settings("web"), settings("web", "api"), settings("db", name="other"))

    assert [each.name for each in files] == ["state", "state", "other"]
    assert started(settings("db")) == [tmp_path / "state"]


def test_a_reload_keeps_the_file_and_shows_the_new_services(settings, tmp_path):
    with closing(StateClaim()) as first, closing(StateClaim()) as second:
        first.applied(settings("web"))
        own = second.applied(settings("api")).state_file
        first.applied(settings("db"))

        assert second.applied(settings("mail")).state_file == own
        assert started(settings("db")) == [tmp_path / "state"]
