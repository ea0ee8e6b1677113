"""A fork must behave like a new process where the tests of servers rely on it."""

import os
import signal
import socket
from contextlib import closing

import pytest

from caserver.common.environment import release
from tests.testkit.processes.cluster import ROOT
from tests.testkit.processes.other_releases import V0_4, V0_5, installed
from tests.testkit.processes.preloaded import TEMPLATES, Templates
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.slow  # each template imports the whole server


@pytest.fixture(scope="module")
def templates():
    with closing(Templates()) as found:
        yield found


def once(code):
    """Return the arguments of a module that runs ``code`` once."""
    return ["timeit", "-n1", "-r1", f"import os, signal; {code}"]


def started(templates, file, code, **environ):
    """Run ``code`` in a fork, with its output in ``file``."""
    with file.open("ab") as log:
        return templates.start(once(code), ROOT, environ, log, log)


def test_a_fork_has_its_own_environment_output_and_exit_code(templates, tmp_path):
    fork = started(templates, tmp_path / "log", "os.write(2, repr(dict(os.environ)).encode()); os._exit(3)", A="b")

    assert fork.wait() == 3
    assert (tmp_path / "log").read_text() == "{'A': 'b'}"


def test_a_fork_runs_the_release_that_its_variables_choose(templates, tmp_path):
    code = "from caserver.common.environment import release; os.write(1, release().encode() + b' '); os._exit(0)"

    for variables in (installed(V0_4.commit), installed(V0_5.commit), {}):
        started(templates, tmp_path / "log", code, **variables).wait()

    assert (tmp_path / "log").read_text().split() == [V0_4.version, V0_5.version, release()]


@pytest.mark.parametrize(("name", "is_forked"), [("PYTHONPATH", True), ("PYTHONUTF8", False), ("LD_PRELOAD", False)])
def test_a_variable_that_acts_at_the_start_needs_a_new_interpreter(templates, name, is_forked):
    assert templates.can_fork({**os.environ, "CONSUL_HTTP_ADDR": "a", name: "1"}) == is_forked


def test_the_servers_of_a_cluster_have_different_hash_seeds(templates, tmp_path):
    for _ in range(3):
        started(templates, tmp_path / "log", "os.write(1, b'%d ' % hash('a')); os._exit(0)").wait()

    assert len(set((tmp_path / "log").read_text().split())) == 3


def test_a_fork_dies_with_its_template_which_is_replaced(templates, tmp_path):
    log = tmp_path / "log"
    output, theirs = socket.socketpair()
    with output:
        with theirs:
            fork = templates.start(once("os.write(1, b'%d' % os.getppid()); signal.pause()"), ROOT, {}, theirs, theirs)
        output.settimeout(HANG_LIMIT)
        os.kill(int(output.recv(64)), signal.SIGKILL)
        assert output.recv(64) == b""  # the fork has ended

    assert fork.wait() == -signal.SIGKILL
    assert [started(templates, log, "os._exit(4)").wait() for _ in range(TEMPLATES)] == [4] * TEMPLATES
