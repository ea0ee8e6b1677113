"""The runbook for a stolen server, typed while nginx, Envoy and Python connect."""

import os
import shutil

import pytest

from tests.testkit.manual import all_compared
from tests.testkit.trials.stolen_server import stolen_server

pytestmark = pytest.mark.story

PAUSE = 0.3  # seconds between two connections of a client; the machine is busy with other tests


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("nginx"), reason="needs nginx and root")
def test_nothing_on_a_stolen_disk_works_after_the_runbook_and_no_handshake_fails(tmp_path):
    stolen_server(tmp_path, pause=PAUSE)

    all_compared("runbooks/stolen-server.md")
