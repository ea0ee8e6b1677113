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
