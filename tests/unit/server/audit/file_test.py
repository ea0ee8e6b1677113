"""The file of an audit trail and its verification: crashes and rotations are no faults, tampering is."""

from __future__ import annotations

import base64
import gzip
import json
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from caserver.cli import main
from caserver.server.audit.chain import record
from caserver.server.audit.file import AuditFile
from caserver.server.audit.verification import gaps, judge, last_lines
from caserver.server.config.audit_settings import STDOUT
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.keyring import Keyring
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.audit_trail import CLOCK, opened, write, written
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.rigs.resource_limits import files_limited_to


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def faults(*paths: Path, keyring: Keyring = KEYRING) -> list[str]:
    parts = [
        judge(path.name, path.read_bytes().splitlines(keepends=True), AuditKeys(keyring).by_id()) for path in paths
    ]
    missing, _ = gaps(parts)
    return [fault for part in parts for fault in part.faults] + missing


def test_lines_are_numbered_json_and_only_the_owner_can_read_them(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    written(path, "web", 'quo"te', "a\nb")

    assert [line["seq"] for line in lines(path)] == [1, 2, 3, 4]
    assert [line.get("service") for line in lines(path)] == [None, "web", 'quo"te', "a\nb"]
    assert path.stat().st_mode & 0o777 == 0o600
    assert faults(path) == []


def test_a_copy_that_passed_through_windows_is_not_altered(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    written(path, "web", "db")
    path.write_text(path.read_text(), encoding="utf-8-sig", newline="\r\n")

    assert faults(path) == []


def changed(at: int, line: bytes) -> Callable[[list[bytes]], Sequence[bytes]]:
    return lambda found: [*found[:at], line, *found[at + 1 :]]


@pytest.mark.parametrize(
    ("tamper", "expected"),
    [
        (lambda found: [*found[:3], found[3].replace(b"s2", b"s9"), *found[4:]], ["line 4: it was changed"]),
        (lambda found: [found[0].replace(b"ca1", b"ca9"), *found[1:]], ["line 1: it was changed"]),
        (lambda found: [*found[:3], *found[4:]], ["line 4: it has the sequence number 5 instead of 4"]),
        (lambda found: found[1:], ["line 1: the beginning of the file is missing"]),
        (lambda found: [*found[:4], found[3], *found[4:]], ["line 5: it has .* 4 instead of 5"]),
        (
            lambda found: [*found[:3], found[4], found[3], *found[5:]],
            [
                "line 4: it has .* 5 instead of 4",
                "line 5: it has .* 4 instead of 6",
                "line 6: it has .* 6 instead of 5",
            ],
        ),
        (lambda found: [*found[:3], b"made up\n", *found[3:]], ["line 5: the 8 bytes before it are no lines"]),
        (lambda _: [b"made up\n"], ["it has no line"]),
        (lambda _: [], ["it has no line"]),
    ],
    ids=[
        "text",
        "first line",
        "removed",
        "beginning removed",
        "repeated",
        "reordered",
        "inserted",
        "replaced",
        "emptied",
    ],
)
def test_verification_finds_every_kind_of_tampering(
    tmp_path: Path, tamper: Callable[[list[bytes]], Sequence[bytes]], expected: Sequence[str]
) -> None:
    path = tmp_path / "audit.log"
    written(path, *(f"s{each}" for each in range(6)))

    path.write_bytes(b"".join(tamper(path.read_bytes().splitlines(keepends=True))))

    found = faults(path)
    assert len(found) == len(expected), found
    assert all(re.search(pattern, fault) for pattern, fault in zip(expected, found, strict=True)), found


def test_an_old_line_with_the_right_number_is_found(tmp_path: Path) -> None:
    path, copy = tmp_path / "audit.log", tmp_path / "copy"
    written(path, "a", "b", "c")
    first = path.read_bytes().splitlines(keepends=True)
    copy.write_bytes(b"".join(first[:2]))
    written(copy, "x", "y")  # after the end was cut off, new lines repeat the old numbers
    other = copy.read_bytes().splitlines(keepends=True)

    assert faults(copy) == []
    path.write_bytes(b"".join([*first[:2], *other[2:4], first[3]]))
    assert faults(path)


def test_the_chain_continues_after_a_restart_and_a_torn_line(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    written(path, "web")
    with path.open("ab") as file:
        file.write(b'{"seq":3,"time":"20')
    written(path, "api")
    with path.open("ab") as file:
        file.write(b"\0\0\n\0")
    written(path, "db")

    found = path.read_bytes().splitlines()
    assert len(found) == 9
    assert faults(path) == []
    assert json.loads(found[-1])["seq"] == 6


def test_the_first_line_can_be_torn(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    path.write_bytes(b'{"seq":1,"ti')
    written(path, "web")

    assert faults(path) == []


def test_rotated_files_are_one_chain_in_any_order(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    file = opened(path)
    for number in range(4):
        write(file, f"s{number}")
        path.rename(tmp_path / f"audit.log.{number}")
    write(file, "last")
    file.close()
    rotated = [tmp_path / f"audit.log.{number}" for number in (2, 0, 3, 1)]

    assert faults(path, *rotated) == []
    assert lines(path)[-1]["seq"] == 10
    missing_one = faults(path, *rotated[:2], rotated[3])
    assert missing_one == ["audit.log: the lines just before sequence number 9 are missing"]
    cut = rotated[0].read_bytes().splitlines(keepends=True)[:-1]
    rotated[0].write_bytes(b"".join(cut))
    assert faults(path, *rotated) == ["audit.log.3: the lines just before sequence number 7 are missing"]


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_file_that_was_copied_and_truncated_goes_on_and_shows_lost_lines(tmp_path: Path, is_lost) -> None:
    path, copy = tmp_path / "audit.log", tmp_path / "audit.log.1"
    file = opened(path)
    write(file, "copied")
    copy.write_bytes(path.read_bytes())
    if is_lost:
        write(file, "lost")
    path.write_bytes(b"")
    write(file, "last")
    file.close()

    assert faults(path, copy) == ["audit.log: the lines just before sequence number 4 are missing"] * is_lost


def test_the_chain_continues_after_a_rotation_while_the_server_was_stopped(tmp_path: Path) -> None:
    path, former = tmp_path / "audit.log", tmp_path / "audit.log-20261217"
    written(path, "web")
    path.rename(former)
    path.touch()
    written(path, "api")

    assert lines(path)[0]["seq"] == 3
    assert faults(path, former) == []


def test_deleted_oldest_lines_are_a_note(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    file = opened(path)
    write(file, "old")
    path.unlink()
    write(file, "new")
    file.close()

    part = judge("audit.log", path.read_bytes().splitlines(keepends=True), AuditKeys(KEYRING).by_id())
    assert gaps([part]) == ([], ["audit.log: lines before sequence number 3 are in older files"])
    assert last_lines([part])["ca1"].end.seq == 4


def test_lines_of_a_former_secret_are_unchecked_and_not_altered(tmp_path, capsys):
    path, keyring = tmp_path / "audit.log", Keyring([b"k" * 32])
    old, new = (base64.b64encode(each * 32).decode() for each in (b"k", b"n"))
    file = opened(path, keyring)
    write(file, "web", "db")
    keyring.adopt(Keyring([b"n" * 32, b"k" * 32]))
    write(file, "api")
    file.close()

    def verify(*secrets):
        (tmp_path / "secrets").write_text("\n".join(secrets))
        code = main(["audit", "verify", str(path)], {"CASERVER_CLUSTER_SECRET_FILE": str(tmp_path / "secrets")})
        return code, "".join(capsys.readouterr())

    assert verify(new, old)[0] == 0
    code, said = verify(new)
    assert (code, f"lines 1 to 3 cannot be checked without key {KEYRING.key_ids[0]}" in said) == (1, True)
    assert not re.search("FAULT|altered|No line was changed", said)

    path.write_bytes(path.read_bytes().replace(b"api", b"apl"))
    assert re.search("(?s)lines 1 to 3 cannot.*line 5: it was changed.*altered", verify(new)[1])


@pytest.mark.parametrize("room", [0, 1, 150, 200, 330, 420])
def test_lines_that_the_disk_refused_are_written_later_once(tmp_path: Path, room: int) -> None:
    path = tmp_path / "audit.log"
    file = opened(path)
    records = [record(CLOCK.now(), "leaf issued", {"service": each}) for each in "abc"]
    for _ in range(2):
        with files_limited_to(room), pytest.raises(OSError, match="File too large"):
            file.write(records)
    file.write(records)
    file.close()

    assert records == []
    whole = [json.loads(line) for line in path.read_bytes().splitlines() if line.endswith(b'"}')]
    assert [line["service"] for line in whole if "service" in line] == ["a", "b", "c"]
    assert faults(path) == []


def test_an_unusable_file_is_refused_with_a_remedy(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="directory does not exist; create the directory"):
        opened(tmp_path / "missing" / "audit.log").open()
    (tmp_path / "other").write_text("something else\n")
    with pytest.raises(OSError, match="is not an audit trail; name another"):
        opened(tmp_path / "other").open()
    first = opened(tmp_path / "audit.log")
    first.open()
    with pytest.raises(OSError, match="give each server a file of its own"):
        opened(tmp_path / "audit.log").open()
    first.close()


def test_standard_output_gets_a_new_chain_at_every_start(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    for service in ("web", "api"):
        written(Path(STDOUT), service)

    part = judge("stdout", capfdbinary.readouterr().out.splitlines(keepends=True), AuditKeys(KEYRING).by_id())
    assert (part.faults, part.notes) == ([], ["a new chain of ca1 begins after sequence number 2"])


def test_the_verify_command_reads_compressed_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path, former = tmp_path / "audit.log", tmp_path / "audit.log.1.gz"
    secret = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s="
    file = opened(path)
    write(file, "web")
    former.write_bytes(gzip.compress(path.read_bytes()))
    path.unlink()
    write(file, "api")
    file.close()

    environ = {"CASERVER_CLUSTER_SECRET": secret}
    assert main(["audit", "verify", str(path), str(former)], environ) == 0
    assert "The last line of ca1 has the sequence number 4" in capsys.readouterr().out
    path.write_bytes(path.read_bytes().replace(b"api", b"apl"))
    assert main(["audit", "verify", str(path), str(former)], environ) == 1
    assert f"{path}: line 2: it was changed" in capsys.readouterr().err
    assert main(["audit", "verify", str(path)], {}) == 1
    assert "no cluster_secret is known" in capsys.readouterr().err


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "added",
    [
        b'{"seq":3,"time":"2026","event":"key delivered"}\n',
        b'{"seq":3,"time":"2026","event":"key delivered"}',
        b'{"seq":3,"time":"2026","event":"{","mac":"none"} \n',
        b'{"seq": 3, "time": "2026"}\n',
        b'\0{"seq":3,"time":"2026"}\r\n',
        b'{"seq":3,"time":"2026"\n{"seq":4,"time":"2026"\n',
        b"made up\n",
        b"\n",
    ],
    ids=["no MAC", "no line break", "bad MAC", "spaces", "zero", "several cut", "text", "empty"],
)
def test_a_line_without_a_mac_is_a_fault_also_after_a_restart(tmp_path: Path, added: bytes, restart: bool) -> None:
    path = tmp_path / "audit.log"
    written(path, "web")
    path.write_bytes(path.read_bytes() + added)
    if restart:
        written(path, "api")

    assert [fault.partition(": ")[2] for fault in faults(path)] == ["it has no valid MAC: it was added or changed"]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["retry", "restart", "rotation"])
@pytest.mark.parametrize("more", [0, 1, 30])
def test_a_disk_can_fill_at_any_byte_and_again(tmp_path: Path, more: int, then: str) -> None:
    for room in range(300):
        path, clock = tmp_path / f"{room}.log", ManualClock()
        written(path, "web")
        file, size = AuditFile(str(path), server="ca1", keys=AuditKeys(KEYRING), clock=clock), path.stat().st_size
        records = [record(clock.now(), "e", {"a": {"b": '}"\\é'}})] * 9
        for limit in (room, room + more):
            with files_limited_to(size + limit), pytest.raises(OSError, match="File too large"):
                file.write(records)
            assert faults(path) == [], room
            clock.jump(1)
        rotated = [path.rename(f"{path}.1")] if then == "rotation" else []
        if then == "restart":
            file = AuditFile(str(path), server="ca1", keys=AuditKeys(KEYRING), clock=clock)
        file.write(records)
        file.close()

        assert faults(path, *rotated) == [], room


def test_a_file_with_one_line_hides_no_gap_and_no_repetition(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    file = opened(path)
    for number in range(3):
        write(file)
        last = path.rename(f"{path}.{number}")
    file.close()

    assert faults(Path(f"{path}.0"), last)
    last.write_bytes(last.read_bytes() * 2)
    assert faults(last)
