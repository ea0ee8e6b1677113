from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat
import tempfile
import threading
from pathlib import Path

import pytest

from caserver.common.net import unix_socket
from caserver.common.net.unix_socket import UnixSocket


def test_the_mode_is_set_before_a_client_can_connect(tmp_path: Path) -> None:
    path = tmp_path / "s"
    listening, _ = unix_socket.bound(UnixSocket(path, mode=0o660, user=os.getuid(), group=os.getgid()))
    with listening:
        found = path.stat()

    assert stat.S_IMODE(found.st_mode) == 0o660
    assert (found.st_uid, found.st_gid) == (os.getuid(), os.getgid())


def test_the_socket_of_a_killed_process_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    unix_socket.bound(UnixSocket(path))[0].close()

    listening, _ = unix_socket.bound(UnixSocket(path))
    with listening, socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        connection, _ = listening.accept()
        with connection:
            assert unix_socket.user_of(connection) == os.getuid()


def test_a_socket_in_use_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    listening, _ = unix_socket.bound(UnixSocket(path))
    with listening, pytest.raises(OSError, match="in use") as caught:
        unix_socket.bound(UnixSocket(path))

    assert caught.value.errno == errno.EADDRINUSE
    assert path.is_socket()


def test_another_file_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    path.write_text("precious")

    with pytest.raises(FileExistsError, match="exists and is not a socket"):
        unix_socket.bound(UnixSocket(path))

    assert path.read_text() == "precious"


def test_a_failed_change_of_owner_leaves_no_socket() -> None:
    me = os.geteuid()
    os.seteuid(me or 1)  # root can change the owner of any file
    try:
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "s")
            unix_socket.bound(UnixSocket(path))[0].close()  # so only the owner can be refused
            path.unlink()

            with pytest.raises(PermissionError):
                unix_socket.bound(UnixSocket(path, user=0))

            assert not path.exists()
    finally:
        os.seteuid(me)


def test_a_listener_removes_only_its_own_socket(tmp_path: Path) -> None:
    path = tmp_path / "s"
    first, old = unix_socket.bound(UnixSocket(path))
    first.close()
    second, new = unix_socket.bound(UnixSocket(path))
    second.close()

    if old != new:  # the file system may reuse the inode number
        unix_socket.remove(path, old)
        assert path.is_socket()
    unix_socket.remove(path, new)
    unix_socket.remove(path, new)

    assert not path.exists()


def test_a_link_in_its_place_never_changes_another_file(tmp_path: Path) -> None:
    path, other, link = tmp_path / "s", tmp_path / "other", tmp_path / "link"
    other.touch(0o600)
    done = threading.Event()

    def attack() -> None:
        while not done.is_set():
            if path.is_socket():
                link.symlink_to(other)
                link.rename(path)

    thread = threading.Thread(target=attack)
    thread.start()
    for _ in range(200):
        with contextlib.suppress(OSError):
            unix_socket.bound(UnixSocket(path, mode=0o666))[0].close()
        path.unlink(missing_ok=True)
    done.set()
    thread.join()

    assert stat.S_IMODE(other.stat().st_mode) == 0o600
