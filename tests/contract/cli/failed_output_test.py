"""A command whose standard output fails ends with a message, and names a secret that nobody has received."""

import json
import os
import re
import subprocess
import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path

import pytest

import caserver.cli
from caserver.cli import main
from caserver.cli.printers import progress
from caserver.cli.printers.streams import OutputFailed
from tests.testkit.doubles.scripted import scripted_server

ID, SECRET = "3b303f1c-0000-4000-8000-000000000001", "5ec4e700-0000-4000-8000-000000000002"
TOKEN = {"AccessorID": ID, "SecretID": SECRET}
HOST = {
    "ID": ID,
    "Join": SECRET,
    "JoinToken": SECRET,
    "Services": ["web"],
    "Joined": False,
    "Description": "",
    "CreateTime": "2030-01-01T00:00:00Z",
    "ExpirationTime": "2030-01-01T01:00:00Z",
}


def full_disk():
    return Path("/dev/full").open("w")


def closed_pipe():
    reading, writing = os.pipe()
    os.close(reading)
    return os.fdopen(writing, "w")


@pytest.mark.parametrize("output", [full_disk, closed_pipe])
@pytest.mark.parametrize(
    ("line", "answer", "remedy"),
    [
        ("tokens create -service-identity=web", TOKEN, f"caserver tokens delete -id={ID}"),
        ("acl token create -service-identity=web -format=json", TOKEN, f"caserver tokens delete -id={ID}"),
        (f"tokens clone {ID}", TOKEN, f"caserver tokens delete -id={ID}"),
        (f"acl token clone -id={ID}", TOKEN, f"caserver tokens delete -id={ID}"),
        ("invite -service=web", HOST, f"caserver hosts delete -id={ID}"),
        ("acl join-token create -service=web", HOST, f"caserver hosts delete -id={ID}"),
        ("acl bootstrap", TOKEN, "caserver help lost-token"),
    ],
)
def test_a_secret_that_was_not_printed_is_named(line, answer, remedy, output, capsys):
    with output() as stream, redirect_stdout(stream), scripted_server() as server:
        server.answers(json.dumps(answer))
        assert main([*line.split(), f"-http-addr={server.address}"], {}) == 1

    err = capsys.readouterr().err
    assert ("is valid" in err, ID in err, remedy in err, SECRET in err) == (True, True, True, False)
    assert ("Cannot write the output: No space left on device" in err) == (output is full_disk)


def test_a_secret_that_has_reached_its_file_is_named(tmp_path, capsys):
    file = tmp_path / "web.join"
    with full_disk() as stream, redirect_stdout(stream), scripted_server() as server:
        server.answers(json.dumps(HOST))
        assert main(["invite", "-service=web", f"-out={file}", f"-http-addr={server.address}"], {}) == 1

    assert file.read_text() == f"{SECRET}\n"
    assert f"The new secret is valid, and was saved in {file}." in capsys.readouterr().err


def test_a_login_names_the_token_that_it_could_not_write(tmp_path, capsys):
    (tmp_path / "jwt").write_text("a.b.c")
    flags = "-method=pods", f"-bearer-token-file={tmp_path}/jwt", "-token-sink-file=/dev/full"
    with scripted_server() as server:
        server.answers(json.dumps(TOKEN))
        assert main(["login", *flags, f"-http-addr={server.address}"], {}) == 1

    err = capsys.readouterr().err
    assert f"tokens delete -id={ID} -http-addr={server.address}\nError writing the token to /dev/full" in err
    assert SECRET not in err


def test_a_watch_ends_at_a_full_disk(capsys):
    with full_disk() as stream, redirect_stdout(stream), scripted_server() as server:
        server.answers("{}")
        assert main(["connect", "ca", "status", "-watch", "-format=json", f"-http-addr={server.address}"], {}) == 1

    assert capsys.readouterr().err == "Cannot write the output: No space left on device\n"


def test_the_manual_ends_at_a_full_disk():
    """In a process of its own, because the pager is chosen once."""
    with full_disk() as stream:
        command = [sys.executable, "-u", "-m", "caserver", "help"]
        done = subprocess.run(command, check=False, stdout=stream, stderr=subprocess.PIPE, text=True)

    assert (done.returncode, done.stderr) == (1, "Cannot write the output: No space left on device\n")


def test_the_display_of_progress_reports_a_full_disk():
    stream = full_disk()
    with (
        redirect_stdout(stream),
        progress.shown_on(stream),
        pytest.raises(OutputFailed, match=r"the output \(No space"),
    ):
        progress.update("Waiting.")
    with suppress(OSError):  # the line is still in the buffer
        stream.close()


def test_only_one_module_writes_to_standard_output():
    """Elsewhere, a full disk would give a traceback."""
    files = Path(caserver.cli.__file__).parent.rglob("*.py")
    raw = re.compile(r"(sys\.stdout|(?<!\w)stream)\.(write|flush)\(|\bprint\(")

    assert {each.stem for each in files if raw.search(each.read_text())} <= {"streams"}
