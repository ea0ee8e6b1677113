"""``keyring change`` and ``keyring set`` change nothing on wrong input. ``tests/fault/stolen_server_test.py`` runs them whole."""

from __future__ import annotations

import io
import json
import os

import pytest

from caserver.cli import main
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.processes.cluster import keygen

OLD, NEW = keygen(), keygen()
KEY = Keyring([decode_secret(OLD)]).key_ids[0]


@pytest.fixture
def file(tmp_path, monkeypatch):
    """The secret of a server on a machine where ``systemctl`` and ``ssh`` fail."""
    for name in ("systemctl", "ssh"):
        (tmp_path / name).write_text("#!/bin/sh\necho it is down; exit 1\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "agent.hcl").write_text(f'node_name = "ca1"\ndata_dir = "{tmp_path}/data"\n')
    (tmp_path / "ca1").mkdir()
    (tmp_path / "ca1/cluster_secret").touch(0o600)
    (tmp_path / "ca1/cluster_secret").write_text(f"{OLD}\n")
    return tmp_path / "ca1/cluster_secret"


@pytest.mark.parametrize(
    ("given", "flags", "says"),
    [
        (NEW, ["-round=4"], "give -round=1"),
        (NEW[:-4], ["-round=1"], "standard input"),
        (f"{NEW}\n{OLD}", ["-round=1"], "standard input"),
        (NEW, ["-round=2"], "has not had round 1"),
        (NEW, ["-round=3"], "has not had round 2"),
        (NEW, ["-round=1", "-beside=abcd"], "belongs to another cluster"),
        (NEW, ["-round=1", f"-beside={KEY}"], "is as before: `systemctl reload caserver` failed: it is down"),
    ],
    ids=range(7),
)
def test_a_refused_round_leaves_the_secrets_of_a_server(file, tmp_path, monkeypatch, capsys, given, flags, says):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(given.encode())))
    command = ["operator", "keyring", "set", f"-config-file={tmp_path}/agent.hcl", *flags]

    assert main(command, {"CASERVER_CLUSTER_SECRET_FILE": str(file)}) == 1

    err = capsys.readouterr().err
    assert says in err
    assert NEW[:20] not in err
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{OLD}\n", 0o600)


def change(folder, key, *destinations):
    with scripted_server() as server:
        server.answers(json.dumps({"Nodes": [{"Node": name, "Keys": [key]} for name in ("ca1", "ca2")]}))
        flags = [f"-http-addr={server.address}", f"-dir={folder}"]
        return main(["operator", "keyring", "change", *flags, *destinations], {"PATH": os.environ["PATH"]})


@pytest.mark.parametrize(
    ("key", "destinations", "says"),
    [
        (KEY, [], "the SSH destination of each server once"),
        (KEY, ["a", "a"], "the SSH destination of each server once"),
        (KEY, ["a", ""], "the SSH destination of each server once"),
        (KEY, ["a"], "The servers are ca1, ca2;"),
        ("abcd", ["a", "b"], "has no secret of this cluster"),
    ],
    ids=range(5),
)
def test_no_change_begins_without_all_servers_and_their_folder(file, tmp_path, capsys, key, destinations, says):
    assert change(tmp_path, key, *destinations) == 1

    assert says in capsys.readouterr().err
    assert (file.read_text(), (tmp_path / "next.secret").exists()) == (f"{OLD}\n", False)


def test_a_repeated_change_keeps_its_secret(file, tmp_path, capsys):
    assert change(tmp_path, KEY, "a", "b") == 1
    new = (tmp_path / "next.secret").read_text()
    assert change(tmp_path, KEY, "a", "b") == 1

    assert file.read_text() == f"{OLD}\n{new}"
    assert new.strip() not in "".join(capsys.readouterr())


def test_a_change_that_an_earlier_run_began_says_that_a_thief_may_have_its_secret(file, tmp_path, capsys):
    def status(*keys):
        return json.dumps({"Nodes": [{"Node": "ca1", "Keys": keys}], "Keys": [{"ID": keys[0]}]})

    new = Keyring([decode_secret(NEW)]).key_ids[0]
    (tmp_path / "ssh").write_text("#!/bin/sh\n")
    (tmp_path / "next.secret").write_text(NEW)
    with scripted_server() as server:
        server.answers_in_turn(status(KEY, new))
        server.answers(status(new))
        flags = [f"-http-addr={server.address}", f"-dir={tmp_path}"]

        assert main(["operator", "keyring", "change", *flags, "a"], {"PATH": os.environ["PATH"]}) == 0

    assert "stolen since then, run this command again" in capsys.readouterr().err
    assert (file.read_text(), (tmp_path / "next.secret").exists()) == (f"{NEW}\n", False)
    assert (tmp_path / "former.secrets").read_text().split() == [NEW, OLD]


def test_with_json_the_rounds_and_the_output_of_ssh_go_to_standard_error(file, tmp_path, capfd):
    new = Keyring([decode_secret(NEW)]).key_ids[0]
    (tmp_path / "ssh").write_text("#!/bin/sh\necho from ssh\n")
    (tmp_path / "next.secret").write_text(NEW)
    with scripted_server() as server:
        server.answers(json.dumps({"Nodes": [{"Node": "ca1", "Keys": [KEY, new]}]}))
        flags = [f"-http-addr={server.address}", f"-dir={tmp_path}", "-prepare", "-format=json"]
        main(["secret", "change", *flags, "a"], {"PATH": os.environ["PATH"]})
    out, err = capfd.readouterr()

    assert json.loads(out) == {"Key": new, "Finished": False}
    assert "Round 1 of 3" in err
    assert "from ssh" in err


def test_a_server_that_was_added_after_the_last_round_passes_a_repetition(file, tmp_path, monkeypatch):
    (tmp_path / "systemctl").write_text("#!/bin/sh\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(OLD.encode())))
    command = ["operator", "keyring", "set", f"-config-file={tmp_path}/agent.hcl", "-round=1", "-timeout=1ms"]

    assert main(command, {"CASERVER_CLUSTER_SECRET_FILE": str(file)}) == 0


def test_a_round_that_the_server_does_not_confirm_is_taken_back(file, tmp_path, monkeypatch, capsys):
    (tmp_path / "systemctl").write_text("#!/bin/sh\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(NEW.encode())))
    command = ["operator", "keyring", "set", f"-config-file={tmp_path}/agent.hcl", "-round=1", "-timeout=1ms"]

    assert main(command, {"CASERVER_CLUSTER_SECRET_FILE": str(file)}) == 1

    assert ("After an upgrade" in capsys.readouterr().err, file.read_text()) == (True, f"{OLD}\n")


def test_a_reload_is_repeated_for_a_server_that_has_not_heard_of_the_others_yet(file, tmp_path, monkeypatch):
    history = json.dumps({"held": Keyring([decode_secret(OLD), decode_secret(NEW)]).key_ids})
    (data := tmp_path / "data").mkdir()
    refuses_once = f"test -e {data}/refused && echo '{history}' > {data}/keys.json; : > {data}/refused"
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{refuses_once}\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(NEW.encode())))
    command = ["operator", "keyring", "set", f"-config-file={tmp_path}/agent.hcl", "-round=1"]

    assert main(command, {"CASERVER_CLUSTER_SECRET_FILE": str(file)}) == 0

    assert file.read_text().split() == [OLD, NEW]


def test_a_secret_that_only_an_outdated_folder_has_does_not_return_to_the_clients(file, tmp_path):
    (tmp_path / "gone").mkdir()
    (tmp_path / "gone/cluster_secret").write_text(keygen())
    (tmp_path / "next.secret").write_text(NEW)
    (tmp_path / "https-ca.pem").touch()

    assert change(tmp_path, KEY, "a", "b") == 1

    trusted = HttpsCA(Keyring([decode_secret(OLD), decode_secret(NEW)])).pems
    assert (tmp_path / "https-ca.pem").read_text() == "".join(trusted)


@pytest.mark.parametrize("force", [False, True])
def test_only_force_drops_the_old_secret_while_a_host_may_lack_the_new_ca(file, tmp_path, capsys, force):
    new = Keyring([decode_secret(NEW)]).key_ids[0]
    status = {
        "Nodes": [{"Node": "ca1", "Keys": [new, KEY]}],
        "Keys": [{"ID": new}, {"ID": KEY, "Removable": True}],
        "HostsBehind": [{"Name": "web-1", "Services": ["web"]}],
        "NextStep": "Round 3 of 3",
    }
    (tmp_path / "ssh").write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/sent\n')
    (tmp_path / "next.secret").write_text(NEW)
    with scripted_server() as server:
        server.answers(json.dumps(status))
        flags = [f"-http-addr={server.address}", f"-dir={tmp_path}", "-timeout=1ns", *["-force"] * force]

        main(["operator", "keyring", "change", *flags, "a"], {"PATH": os.environ["PATH"]})

    assert ("-round=3" in (tmp_path / "sent").read_text(), OLD not in file.read_text()) == (force, force)
    assert force or "web-1 (web)" in capsys.readouterr().err


def test_an_outdated_ca_in_the_folder_is_not_blamed_on_the_server(file, tmp_path, capsys):
    (tmp_path / "https-ca.pem").write_text(HttpsCA(Keyring([decode_secret(keygen())])).pems[0])
    with scripted_server() as server:
        server.answers(json.dumps({"Nodes": [{"Node": "ca1", "Keys": [KEY]}]}))
        flags = [f"-http-addr={server.address}", f"-dir={tmp_path}"]
        main(["secret", "change", *flags, "a"], {"PATH": os.environ["PATH"]})

    assert HttpsCA(Keyring([decode_secret(OLD)])).pems[0] in (tmp_path / "https-ca.pem").read_text()
    assert "another cluster" not in capsys.readouterr().err


@pytest.mark.parametrize("flag", ["", "-prepare", "-force"])
def test_machines_get_the_time_for_a_new_string_unless_the_change_is_forced(file, tmp_path, capsys, flag):
    (tmp_path / "ssh").write_text("#!/bin/sh\n")
    new = Keyring([decode_secret(NEW)]).key_ids[0]

    def run(*flags):
        def status(*keys):
            return json.dumps(
                {"Nodes": [{"Node": "ca1", "Keys": keys}], "Keys": [{"ID": keys[0]}], "MachineMethods": ["aws"]}
            )

        with scripted_server() as server:
            server.answers_in_turn(status(KEY, new))
            server.answers(status(new))
            words = [
                "secret",
                "change",
                f"-http-addr={server.address}",
                f"-dir={tmp_path}",
                "-timeout=1ms",
                *flags,
                "a",
            ]
            return main(words, {"PATH": os.environ["PATH"]}), "".join(capsys.readouterr())

    code, said = run(*flag.split())

    assert (code, "Round 1" in said, "with -prepare" in said) == (1, bool(flag), not flag)
    assert (tmp_path / "next.secret").exists() == bool(flag)

    (tmp_path / "next.secret").write_text(NEW)
    code, said = run(*flag.split())

    assert (code, "caserver invite -method=aws" in said) == (0, True)
