"""A dash in place of a file is a standard stream, or causes a warning. Commands run as programs, and a real leader answers."""

import asyncio
import json
import os
import pty
import shlex
import socket
import subprocess
import sys
from io import BytesIO

import pytest

from caserver.cli.frame.flags import Kind, Takes, parse
from caserver.cli.frame.verbs import VERBS
from caserver.common.text import pem
from caserver.server.node.archive import read_meta
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.logging_in import fresh
from tests.testkit.builders import jwts
from tests.testkit.cli import at_leader

world = at_leader.world


@pytest.fixture
def run(world, tmp_path):
    async def running(words, code=0, **streams):
        environ = {**os.environ, "CONSUL_HTTP_ADDR": at_leader.address(world), "CONSUL_HTTP_TOKEN": MASTER}
        streams = {
            "stdout": subprocess.PIPE,
            **({} if "input" in streams else {"stdin": subprocess.DEVNULL}),
            **streams,
        }
        command = [sys.executable, "-m", "caserver", *shlex.split(words)]
        ended = await asyncio.to_thread(
            subprocess.run, command, env=environ, cwd=tmp_path, stderr=subprocess.PIPE, check=False, **streams
        )
        assert ended.returncode == code, ended.stderr
        return ended.stdout, ended.stderr.decode()

    return running


@pytest.fixture
def terminal():
    master, slave = pty.openpty()
    yield slave
    os.close(master)
    os.close(slave)


@pytest.mark.parametrize(
    ("save", "restore"),
    [("backup -", "restore"), ("snapshot save -", "snapshot restore"), ("backup - -format=json", "restore")],
)
async def test_a_piped_backup_can_be_inspected_and_restored(run, tmp_path, save, restore):
    backup, said = await run(save)

    facts, _ = await run("backup inspect - -format=json", input=backup)
    assert json.loads(facts)["Index"] == read_meta(BytesIO(backup)).index
    assert b"Restored" in (await run(f"{restore} -", input=backup))[0]
    assert "Saved and verified" in said or json.loads(said)["Size"] == len(backup)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("words", ["backup -", "snapshot save -", "backup /dev/stdout", "recover export -out=-"])
async def test_binary_data_never_goes_to_a_terminal(run, tmp_path, terminal, words):
    _, said = await run(words, 1, stdout=terminal)

    assert "is a terminal" in said
    assert list(tmp_path.iterdir()) == []


async def test_a_backup_may_come_from_a_socket(run):
    backup, _ = await run("backup -")
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.sendall(backup)
        ours.shutdown(socket.SHUT_WR)

        await run("backup inspect -", stdin=theirs)


async def test_a_backup_is_not_read_from_a_terminal(run, terminal):
    assert "is a terminal" in (await run("restore -", 1, stdin=terminal))[1]


async def test_a_script_that_discards_the_output_keeps_its_file(run, tmp_path):
    _, said = await run("snapshot save -", stdout=subprocess.DEVNULL)

    assert '"./-"' in said
    assert '"./-"' in (await run("snapshot restore -"))[1]
    assert (await run("backup inspect ./-"))[1] == ""


async def test_a_file_named_dash_never_takes_the_place_of_a_piped_backup(run, tmp_path):
    assert (await run("backup ./-"))[1] == ""
    former = (tmp_path / "-").read_bytes()

    backup, said = await run("backup -")

    assert ("is not updated" in said, (tmp_path / "-").read_bytes()) == (True, former)
    assert "/dev/stdin" in (await run("restore -", 1, input=backup))[1]
    await run("restore /dev/stdin", input=backup)


@pytest.mark.parametrize(
    ("words", "labels"),
    [
        ("cert web -cert-out=- -key-out=key", {"CERTIFICATE"}),
        ("cert web -cert-out=/dev/stdout", {"CERTIFICATE"}),
        ("connect ca leaf -cert-out=- -key-out=- web", {"CERTIFICATE", "EC PRIVATE KEY"}),
    ],
)
async def test_a_piped_leaf_has_no_message(run, tmp_path, words, labels):
    piped, said = await run(words)

    assert {block.label for block in pem.blocks(piped.decode())} == labels
    assert (piped[:10], piped[-6:]) == (b"-----BEGIN", b"-----\n")
    assert ("Serial" in said, "PRIVATE KEY" in said, (tmp_path / "-").exists()) == (True, False, False)


async def test_a_piped_token_is_only_its_secret(run, tmp_path):
    secret, said = await run("tokens create -service-identity=web -out=-")

    assert len(secret.split()) == 1
    assert secret.decode().strip() not in said
    await run("cert web -token-file=/dev/stdin", input=secret)
    assert list(tmp_path.iterdir()) == []


async def test_a_login_pipes_its_token(run, world, tmp_path):
    await run(f"auth-methods create -name=m -config={shlex.quote(json.dumps(jwts.config()))}")
    await run("binding-rules create -method=m -bind-name=web")
    (tmp_path / "jwt").write_text(jwts.sign(fresh(world)))

    secret, _ = await run("login -method=m -bearer-token-file=jwt -token-sink-file=-")

    await run("cert web -token-file=/dev/stdin", input=secret)


async def test_json_keeps_standard_output(run, tmp_path):
    printed, said = await run("cert web -key-out=- -format=json")

    assert json.loads(printed)["PrivateKeyPEM"].strip() == (tmp_path / "-").read_text().strip()
    assert ('"./-"' in said, "PRIVATE KEY" in said) == (True, False)


def test_every_other_path_warns_of_a_dash(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "-").touch()
    flags = {flag for command in VERBS.values() for _, group in command.flags for flag in group}
    paths = [flag for flag in flags if flag.kind in (Kind.READ, Kind.WRITE, Kind.SOCKET, Kind.CONTENT)]

    for flag in paths:
        dash, name = ("@-", "@./-") if flag.kind is Kind.CONTENT else ("-", "./-")
        parsed = parse([f"-{flag.name}={dash}"], [flag])
        assert [*parsed.given.values()] == [[dash] if flag.takes is Takes.VALUES else dash]
        assert "not standard input or output" in "".join(parsed.warnings), flag.name
        assert not parse([f"-{flag.name}={name}"], [flag]).warnings
