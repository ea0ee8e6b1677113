"""Sealing and opening with real commands that fail, hang or print nonsense."""

import base64
import os
import pwd
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.common.text.complaints import complaint
from caserver.common.text.fields import Secret
from caserver.server.keys.keyring import decode_secret
from caserver.server.keys.sealed_secret.lines import key_id, sealed_bytes
from caserver.server.keys.sealed_secret.sealing import SealFailed, Sealing, opened, sealed
from caserver.server.keys.sealed_secret.users import foreign_writer
from tests.testkit.doubles.key_service import DOWN, HANGS
from tests.testkit.judges.leaks import leaks
from tests.testkit.processes.cluster import keygen, wait_for

PLAIN, OTHER = keygen(), keygen()
SECRET = Secret(PLAIN)
NOBODY = pwd.getpwnam("nobody")
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def test_a_binary_sealed_form_opens_to_the_same_secret_and_shows_only_its_id(service):
    (line,) = sealed([SECRET], service.sealing())

    assert service.calls == ["seal", "open"]
    assert sealed_bytes(line).startswith(b"Salted__")
    assert not leaks(line.reveal(), PLAIN)
    assert (opened([line], service.sealing()), key_id(line)) == ((SECRET,), key_id(SECRET))


def test_neither_form_is_taken_for_the_other(service):
    (line,) = sealed([SECRET], service.sealing())

    assert (opened([SECRET], service.sealing()), sealed([line], service.sealing())) == ((SECRET,), (line,))
    assert service.calls == ["seal", "open"]
    with pytest.raises(ValueError, match="not base64"):
        decode_secret(line.reveal())
    with pytest.raises(SealFailed, match="no command that opens it"):
        opened([line], None)


@pytest.mark.quick(cases=12)
@pytest.mark.parametrize(
    ("verb", "does", "says"),
    [
        ("seal", DOWN, r"seal_with \(.*service\) failed with exit code 2; it said: connection refused"),
        ("seal", "exit 0", "printed nothing"),
        ("seal", "exec yes", "printed more than 64 KiB"),
        ("seal", "exec cat", "printed the secret itself"),
        ("seal", "exec base64 -w 20", "printed the secret itself"),
        ("seal", "exec base64 -d", "printed the secret itself"),
        ("seal", "exec od -An -v -tx1", "printed the secret itself"),
        ("seal", '{ printf "v1:"; cat; } | base64; exit', "printed the secret itself"),
        ("seal", "echo welcome; exit", "open_with .* failed with exit code 1"),
        ("open", DOWN, "open_with .* failed with exit code 2"),
        ("open", "kill -9 $$", "was ended by signal 9"),
        ("open", "echo; exit", "printed nothing"),
        ("open", "exec yes >&2", "printed more than 64 KiB"),
        ("open", "exec cat", "bytes that are no cluster secret"),
        ("open", "echo Logged in.", "bytes that are no cluster secret"),
        ("open", f"echo {OTHER}; exit", "printed another secret"),
        ("open", f"echo {PLAIN}; exit 3", "failed with exit code 3"),
    ],
    ids=range(17),
)
def test_nonsense_is_refused_with_its_cause(service, verb, does, says):
    service.before(verb, does)

    with pytest.raises(SealFailed, match=says) as refused:
        sealed([SECRET], service.sealing())

    assert not leaks(str(refused.value), PLAIN, OTHER)


def test_a_missing_program_is_named(service):
    service.program.unlink()

    with pytest.raises(SealFailed, match=f"cannot start: there is no program {service.program}"):
        sealed([SECRET], service.sealing())


def test_a_hanging_command_ends_with_its_children(service):
    service.before("seal", HANGS)

    with pytest.raises(SealFailed, match=r"did not end within 0\.5 s"):
        sealed([SECRET], service.sealing(timeout=0.5))

    wait_for("the end of the child", service.child_has_ended)


def test_a_program_in_the_background_does_not_delay_the_result(service):
    service.before("open", "sleep 600 & echo $! > child")

    assert sealed([SECRET], service.sealing())

    wait_for("the end of the child", service.child_has_ended)


def test_the_secret_is_in_no_argument_or_variable_and_no_core_is_dumped(service, monkeypatch):
    monkeypatch.setenv("CASERVER_CLUSTER_SECRET", PLAIN)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", OTHER)
    monkeypatch.setenv("OF_THE_SERVICE", "kept")
    service.before("seal", "cat /proc/$$/cmdline /proc/$$/environ > seen; ulimit -c > core")

    sealed([SECRET], service.sealing())

    seen = (service.directory / "seen").read_bytes()
    assert (b"OF_THE_SERVICE=kept" in seen, leaks(seen, PLAIN, OTHER)) == (True, [])
    assert (service.directory / "core").read_text() == "0\n"


@pytest.mark.parametrize(
    "printer",
    [
        *("cat", "base64", "base64 -d", "od -c", "od -tx1", "od -An -tu1", "base64 -d | od -An -tx1 | tr -d ' '"),
        *('sed \'s/.*/{"plaintext":"&"}/\'', "sed 's|/|%2F|g; s|+|%2B|g'", "tr +/ -_", "fold -w 16", "gzip"),
        f"base64 -d | {sys.executable} -c 'import sys; print(bytes([59, 200]).join(sys.stdin.buffer.read(1) for _ in range(32)))'",
    ],
)
def test_standard_error_shows_no_part_of_a_secret(printer):
    secret = base64.b64encode(bytes(range(200, 232))).decode()
    printed = subprocess.run(["sh", "-c", printer], input=secret.encode(), capture_output=True, check=True).stdout

    shown = complaint(b"cannot use " + printed).replace("<redacted>", "").replace("plaintext", "")

    assert len(shown.removeprefix("cannot use")) < 16, shown


@pytest.mark.parametrize(
    "text",
    [
        "Error writing data to transit/decrypt/caserver: URL: PUT http://127.0.0.1:8200/v1/transit/decrypt/caserver Code: 403.",
        "An error occurred (AccessDeniedException) when calling the Decrypt operation",
        "cat: /run/bao/token: No such file or directory",
    ],
)
def test_standard_error_keeps_its_words(text):
    assert complaint(f"\x1b[91m{text}\x1b[0m\n".encode()) == text


@pytest.fixture
def open_directory():
    """A directory that other users can enter, unlike those of pytest."""
    directory = Path(tempfile.mkdtemp())
    directory.chmod(0o755)
    yield directory
    shutil.rmtree(directory)


@as_root
@pytest.mark.parametrize(
    "change", ["chown nobody a/file", "chown nobody a", "chmod o+w a/file", "chmod o+w a", "chgrp 4711 a; chmod g+w a"]
)
@pytest.mark.parametrize("name", ["a/file", "link"])
def test_root_runs_no_command_that_another_user_can_change(service, tmp_path, change, name):
    subprocess.run(["sh", "-c", "mkdir a; touch a/file; ln -s a/file link"], cwd=tmp_path, check=True, umask=0o022)
    assert not foreign_writer([tmp_path / name], 0)
    subprocess.run(["sh", "-ec", change], cwd=tmp_path, check=True)

    with pytest.raises(SealFailed, match=f"root does not run seal_with, because .*{tmp_path}/a"):
        sealed([SECRET], replace(service.sealing(), sources=(tmp_path / name,)))

    assert service.calls == []


@as_root
def test_root_runs_the_commands_as_the_user_of_the_server_and_without_its_variables(open_directory, monkeypatch):
    monkeypatch.setenv("TOKEN_OF_ROOT", "yes")
    os.chown(open_directory, NOBODY.pw_uid, NOBODY.pw_gid)
    command = ("sh", "-c", 'cat /dev/stdin > /dev/null && echo "$(id -un) token=$TOKEN_OF_ROOT" > /dev/stderr; exit 1')

    with pytest.raises(SealFailed, match=r"\(sh, as the user nobody\) failed .* it said: nobody token=$"):
        sealed([SECRET], Sealing(command, command, 20.0, 600.0, data_dir=open_directory))


@pytest.mark.parametrize("printer", ["fold -w 8", "fold -w 9 | sed 's/.*/| & |/'", "fold -w 36"], ids=range(3))
def test_standard_error_shows_no_piece_of_a_wrapped_secret(service, printer):
    (line,) = sealed([SECRET], service.sealing())
    for verb in ("seal", "open"):
        service.before(verb, f"{{ echo 'cannot use:'; echo {PLAIN} | {printer}; echo 'Try again.'; }} >&2; exit 1")

    for convert, given in ((sealed, SECRET), (opened, line)):
        with pytest.raises(SealFailed, match=r"it said: cannot use: \W*<redacted>\W* Try again\.$"):
            convert([given], service.sealing())
