import gc
import json
import platform
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from logging import getLogger
from pathlib import Path

import pytest
import structlog

from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.daemon import run
from caserver.server.daemon.process import EXIT_FAILED, GC_THRESHOLDS, collect_garbage_rarely


@dataclass
class Cycle:
    other: object = None


@pytest.fixture
def collector() -> Iterator[None]:
    """Restore the settings of the garbage collector."""
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)
    gc.unfreeze()


def test_objects_of_the_start_are_exempt_from_collections(collector: None) -> None:
    kept = [Cycle() for _ in range(1000)]
    collect_garbage_rarely()

    assert gc.get_freeze_count() > 10_000
    assert len(gc.get_objects()) < len(kept)
    assert gc.get_threshold() == GC_THRESHOLDS


@pytest.mark.slow
def test_new_cycles_are_still_collected(collector: None) -> None:
    collect_garbage_rarely()
    cycle = Cycle()
    cycle.other = cycle
    del cycle

    assert gc.collect() >= 1


@pytest.fixture
def logging() -> Iterator[None]:
    """Restore the logging settings."""
    root = getLogger()
    before = (root.handlers[:], root.level)
    yield
    structlog.reset_defaults()
    root.handlers, root.level = before


def test_unusable_certificate_files_stop_the_agent_before_its_log_starts(
    tmp_path: Path, logging: None, capfd: pytest.CaptureFixture[str]
) -> None:
    path, data = tmp_path / "n.json", tmp_path / "data"
    path.write_text(json.dumps({"data_dir": str(data), "cert_file": str(path), "key_file": str(path)}))
    config = AgentConfig.load([str(path)], flags={}, environ={}, hostname="n1")

    assert run(config) == EXIT_FAILED

    assert not data.exists()
    assert f"cert_file: cannot read {path} (" in "".join(capfd.readouterr())


THREAD_THAT_ALLOCATES = """
import ctypes, os, threading
from caserver.server.daemon.process import share_one_heap
share_one_heap(os.environ)
thread = threading.Thread(target=bytearray, args=(10_000,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize(
    ("environ", "heaps"),
    [({}, 1), ({"MALLOC_ARENA_MAX": "4"}, 2), ({"GLIBC_TUNABLES": "glibc.malloc.arena_max=4"}, 2)],
)
def test_all_threads_share_one_heap_unless_the_operator_has_chosen_a_number(environ, heaps):
    command = [sys.executable, "-c", THREAD_THAT_ALLOCATES]

    assert (
        subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stderr.count("Arena") == heaps
    )
