"""The agent takes servers, CAs and roots only from regular files of its own user."""

import os
from contextlib import contextmanager

import pytest

from caserver.client import ClientError
from caserver.client.leaf import Identities
from caserver.client.state_file import read_state, write_state
from caserver.host.workload import joining
from caserver.host.workload.files import opened
from tests.testkit.doubles.users import believing_to_be
from tests.testkit.host.identity_files import KNOWN
from tests.testkit.host.join_files import access, joined


@contextmanager
def of_another_user(file):
    with believing_to_be():
        yield


@contextmanager
def a_link(file):
    file.symlink_to(file.rename(file.with_name("target")))
    yield


@contextmanager
def a_pipe(file):
    file.unlink()
    os.mkfifo(file)
    yield


pytestmark = pytest.mark.timeout(30)  # a pipe would block
foreign = pytest.mark.parametrize("being", [of_another_user, a_link, a_pipe])


@foreign
def test_a_foreign_file_names_no_servers(tmp_path, being):
    joined(tmp_path)
    assert joining.has_joined(tmp_path)

    with being(tmp_path / "joined.json"):
        for use in (access, joining.has_joined, lambda directory: joining.save_learned(directory, "b", {})):
            with pytest.raises(ClientError, match="cannot read"):
                use(tmp_path)


@foreign
def test_a_foreign_state_file_is_ignored_and_then_replaced(tmp_path, being):
    file = tmp_path / "state"
    write_state(file, KNOWN)
    assert read_state(file).bundle == KNOWN.bundle

    with being(file):
        former = file.lstat().st_ino
        assert read_state(file) == Identities()
        write_state(file, KNOWN)

    assert file.lstat().st_ino != former


def test_a_link_is_followed_only_in_a_directory_of_the_agent_or_of_root(tmp_path):
    if os.geteuid() == 0:
        os.chown(tmp_path, 4711, 4711)
    (tmp_path / "target").mkdir()
    (tmp_path / "link").symlink_to("target")

    with believing_to_be(tmp_path.stat().st_uid), opened(tmp_path / "link"):
        pass
    with believing_to_be(tmp_path.stat().st_uid + 1), pytest.raises(OSError, match="link"), opened(tmp_path / "link"):
        pass
