"""A flag beats its variable, and no command ignores a token or a TLS flag in silence."""

import pytest

from caserver.cli import main
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.fake_ca import FakeCA, serving

FILE, TEXT = {"CONSUL_HTTP_TOKEN_FILE": "variable.token"}, {"CONSUL_HTTP_TOKEN": "of-variable"}


@pytest.mark.parametrize(
    ("flags", "environ", "sent", "warning"),
    [
        (["-token=of-flag"], FILE | TEXT, "of-flag", ""),
        (["-token=of-flag"], {"CASERVER_HTTP_TOKEN_FILE": "missing"}, "of-flag", ""),
        (["-token-file=flag.token"], FILE | TEXT, "in-flag.token", ""),
        (["-token-file=flag.token", "-token=of-flag"], {}, "in-flag.token", "-token is ignored"),
        (["-token="], FILE, "in-variable.token", "-token is empty"),
        (["-token="], {}, "", ""),
        ([], FILE | TEXT, "in-variable.token", "CONSUL_HTTP_TOKEN is ignored"),
        ([], FILE | {"CONSUL_HTTP_TOKEN": "in-variable.token"}, "in-variable.token", ""),
        (["-ca-file=web-ca.pem"], TEXT, "of-variable", "-ca-file is ignored, because the address is plain HTTP"),
        ([], {"CONSUL_CACERT": "web-ca.pem"}, "", ""),
    ],
)
def test_which_token_is_sent_and_what_is_said(flags, environ, sent, warning, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    WebCA(tmp_path)
    for name in ("flag.token", "variable.token"):
        (tmp_path / name).write_text(f"in-{name}\n")
    with serving(ca := FakeCA()) as address:
        assert main(["connect", "ca", "roots", "-format=json", *flags], {"CONSUL_HTTP_ADDR": address, **environ}) == 0

    said = capsys.readouterr().err
    assert {token for *_, token in ca.asked} == {sent}
    assert (warning in said, bool(said)) == (True, bool(warning)), said


@pytest.mark.parametrize("spelling", ["config", "connect ca get-config", "reload"])
@pytest.mark.parametrize("file", ["CASERVER_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE"])
@pytest.mark.parametrize("text", ["CASERVER_HTTP_TOKEN", "CONSUL_HTTP_TOKEN"])
def test_the_warning_names_the_variables_that_are_set(spelling, file, text, tmp_path, capsys):
    (tmp_path / "token").write_text("of-file")
    with serving(ca := FakeCA()) as address:
        main(spelling.split(), {"CONSUL_HTTP_ADDR": address, file: str(tmp_path / "token"), text: "of-text"})

    said = capsys.readouterr().err
    sent = {token for *_, token in ca.asked}
    if (spelling, file, text) == ("config", "CONSUL_HTTP_TOKEN_FILE", "CASERVER_HTTP_TOKEN"):
        assert sent == {"of-text"}
        assert "Warning" not in said
    else:
        assert sent == {"of-file"}
        assert f"Warning: {text} is ignored, because {file} is set; unset one of them\n" in said


@pytest.mark.parametrize("spelling", ["config", "connect ca get-config"])
@pytest.mark.parametrize("variable", ["CONSUL_HTTP_ADDR", "CASERVER_HTTP_ADDR"])
def test_the_remedy_for_a_wrong_address_names_the_variable_that_wins(spelling, variable, tmp_path, capsys):
    assert main(spelling.split(), {variable: f"unix://{tmp_path}/s"}) == 1

    assert "-http-addr or CASERVER_HTTP_ADDR for another address" in capsys.readouterr().err
