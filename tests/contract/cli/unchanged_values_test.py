"""A message prints every value of the user, and every sentence of a server, unchanged."""

import json
import shlex

import pytest

from caserver.cli import main
from tests.testkit.doubles.scripted import scripted_server

VALUES = [
    "caserver agent.join",
    "acl token list",
    "CONSUL_CACERT",
    "a: open b: c",
    "[Errno 2] b",
    "Unexpected response code: 1 ()",
    "{name}",
]


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def server():
    with scripted_server() as started:
        yield started


@pytest.mark.parametrize("name", VALUES)
def test_the_next_step_names_the_file_that_invite_has_written(name, server, tmp_path, capsys):
    times = {"CreateTime": "2026-11-23T12:00:00Z", "ExpirationTime": "2026-11-23T13:00:00Z"}
    server.answers(json.dumps({"ID": "1", "Name": "d", "Services": ["x"], "Join": "caserver-join-1/x", **times}))

    assert main(["invite", "d", "-service=x", f"-out={name}", f"-http-addr={server.address}"], {}) == 0

    (step,) = (line for line in "".join(capsys.readouterr()).splitlines() if "caserver install" in line)
    assert f"-join-file={name}" in shlex.split(step)
    assert (tmp_path / name).exists()


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize(
    "line",
    [
        "roots -format=%",
        "roots -http-addr=unix://%",
        "roots -ca-file=%",
        "backup inspect %",
        "restore %",
        "sign -csr-file=%",
        "config replace -config-file=%",
        "policies create p -rules=@%",
    ],
)
def test_an_error_repeats_a_value_unchanged(line, value, server, capsys):
    words = [word.replace("%", value) for word in line.split()]

    assert main(words, {"CASERVER_HTTP_ADDR": f"https://{server.address.removeprefix('http://')}"}) == 1
    assert value in capsys.readouterr().err


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("quote", "\"'")
def test_the_sentence_of_a_server_is_printed_as_it_came(value, quote, server, capsys):
    sentence = f"the host's name {quote}{value}{quote} is taken; run caserver connect ca doctor"
    server.answers(sentence, 400)

    assert main(["roots", f"-http-addr={server.address}"], {}) == 1
    assert capsys.readouterr().err == f"Cannot read CA roots: {sentence}\n"


@pytest.mark.parametrize("ending", ["ACL not found", "No cluster leader"])
def test_a_refusal_that_ends_like_another_one_keeps_its_words(ending, server, capsys):
    server.answers(f"no service is named {ending}", 400)

    assert main(["roots", f"-http-addr={server.address}"], {}) == 1
    assert capsys.readouterr().err == f"Cannot read CA roots: no service is named {ending}\n"
