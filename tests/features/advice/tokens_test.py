"""A token does not arrive or has lost its rights, and the issuer of JWT-SVIDs has lost its settings."""

import re

import pytest

from caserver.common.net import error_headers
from caserver.errors import ErrorCode
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.operator.terminal import typed


@pytest.mark.parametrize(
    ("token", "words"), [("secret", "X-Consul-Token"), ("", "no token was sent"), (" ", "no token was sent")]
)
def test_a_token_that_was_sent_but_has_not_arrived_is_not_called_missing(token, words):
    with scripted_server() as server:
        server.answers("Permission denied: anonymous token lacks permission 'acl:read'", 403)
        server.headers = error_headers.encode(ErrorCode.TOKEN_REQUIRED, {"permission": "acl:read"})

        text = typed(["tokens"], {"CASERVER_HTTP_ADDR": server.address, "CASERVER_HTTP_TOKEN": token}).text

    assert (words in text, "admin.env" in text) == (True, not token.strip()), text


@pytest.mark.parametrize("permission", ["acl:write", "acl:read"])
def test_only_the_lack_of_the_right_to_grant_rights_names_the_rescue(permission):
    with scripted_server() as server:
        server.answers("Permission denied", 403)
        values = {"permission": permission, "accessor": "9182bd17"}
        server.headers = error_headers.encode(ErrorCode.MISSING_PERMISSION, values)

        text = typed(["tokens"], {"CASERVER_HTTP_ADDR": server.address, "CASERVER_HTTP_TOKEN": "secret"}).text

    assert ("help lost-token" in text) == (permission == "acl:write"), text


async def test_disabling_the_issuer_prints_the_command_that_brings_its_settings_back(place):
    def settings(text):
        return re.findall(r"(?:Issuer URL|Tokens): .*", text)

    before = await place.run("caserver jwt-issuer enable -url=https://ca.example.test -algorithm=RS256 -ttl=10m")

    line = re.search(r"run: (caserver .*)", await place.run("caserver jwt-issuer disable"))[1]

    assert settings(await place.run(line)) == settings(before) != []


async def test_an_issuer_without_own_settings_is_disabled_without_a_warning(place):
    await place.run("caserver jwt-issuer enable")

    assert "Warning" not in await place.run("caserver jwt-issuer disable")
