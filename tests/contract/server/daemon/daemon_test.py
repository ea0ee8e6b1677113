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
from caserver.server.daemon.process import keep_little_free_memory
keep_little_free_memory(os.environ)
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


SECOND_SNAPSHOT = """
import os
from caserver.server.daemon.process import keep_little_free_memory
def pages():
    return int(open("/proc/self/statm").read().split()[1])
keep_little_free_memory(os.environ)
snapshot = b"x" * 20_000_000
del snapshot
before = pages()
snapshot = b"x" * 16_000_000
connections = [b"x" * 20_000 for _ in range(100)]
del snapshot
print((pages() - before) * os.sysconf("SC_PAGE_SIZE"))
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.parametrize(
    ("environ", "is_kept"),
    [
        ({}, False),
        ({"MALLOC_ARENA_MAX": "4"}, False),
        ({"MALLOC_MMAP_THRESHOLD": "30000000"}, False),  # glibc ignores this name
        ({"MALLOC_MMAP_THRESHOLD_": "30000000"}, True),
        ({"GLIBC_TUNABLES": "glibc.malloc.mmap_threshold=30000000"}, True),
    ],
)
def test_the_memory_of_a_snapshot_returns_to_the_system_unless_the_operator_wants_it_kept(environ, is_kept):
    command = [sys.executable, "-c", SECOND_SNAPSHOT]

    kept = int(subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stdout)

    assert (kept > 10_000_000) == is_kept
