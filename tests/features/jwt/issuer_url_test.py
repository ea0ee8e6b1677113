"""The issuer URL: mistakes in it, the limits of clouds, and a server that is gone."""

import json
import shlex

import jwt
import pytest

from caserver.cli import main
from caserver.cli.ca.notices import optional
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import Parsed
from caserver.health.issuer import check_issuer
from caserver.server.authority.jwts.issuer_url import lost_server, wrong_port
from tests.testkit.api.acl_world import get, guarded, put
from tests.testkit.api.partners import Side, internet
from tests.testkit.api.revoking import read
from tests.testkit.doubles.fake_ca import FakeCA, Refusal, serving

ISSUER, URL = "/v1/connect/ca/jwt-issuer", "https://id.example.org"


async def test_the_url_of_a_document_is_refused_with_the_right_one():
    async with guarded() as world:
        for path in ("/openid-configuration", "/openid-configuration/", "/jwks.json", ""):
            answer = await put(world, ISSUER, {"URL": f"{URL}/ca/.well-known{path}"})

            assert (answer.status, answer.text.strip().endswith(f"give {URL}/ca")) == (400, True), answer.text
        assert not read(await get(world, ISSUER))["Enabled"]


async def test_enable_names_the_clouds_that_would_refuse_the_issuer():
    async def clouds(**settings):
        warnings = " ".join((await Side(world).do("jwt-issuer", settings))["Warnings"])
        return [each for each in ("AWS", "Entra", "Google") if each in warnings]

    async with guarded() as world:
        assert await clouds() == []
        assert await clouds(URL=f"{URL}:8443") == ["AWS", "Entra"]
        assert await clouds(TTL="1m") == []
        read(await get(world, f"/v1/agent/connect/ca/leaf/{'a' * 52}"))
        assert await clouds(URL=URL, Algorithm="RS256") == []
        read(await get(world, f"/v1/agent/connect/ca/leaf/{'a' * 53}"))
        assert await clouds(URL=URL) == ["Google"]


@pytest.mark.parametrize(
    ("audience", "cloud"),
    [
        ("sts.amazonaws.com", "AWS"),
        ("api://AzureADTokenExchange", "Entra"),
        ("//iam.googleapis.com/projects/1", "Google"),
        ("db", ""),
    ],
)
def test_a_token_for_a_cloud_comes_with_the_limit_that_it_exceeds(audience, cloud, capsys):
    ca, token = FakeCA(), jwt.encode({"iss": f"{URL}:8501", "sub": "s" * 128}, jwt.Key.from_secret(bytes(32)))
    ca.routes["/v1/connect/ca/jwt"] = lambda *_: b'{"Token": "%b"}' % token.encode()
    with serving(ca) as address:
        assert main(["connect", "ca", "jwt", f"-audience={audience}", "web"], {"CONSUL_HTTP_ADDR": address}) == 0

    out, said = capsys.readouterr()
    assert (out, said.count("Warning"), cloud in said) == (f"{token}\n", bool(cloud), True)


async def test_the_status_says_that_the_url_names_no_server():
    async with guarded() as world:
        await Side(world).do("jwt-issuer", {"URL": "https://192.0.2.7:8501"})
        (warning,) = read(await get(world, ISSUER))["Warnings"]
        await Side(world).do("jwt-issuer", {"URL": URL})

        assert "https://192.0.2.7:8501 names no server of this cluster" in warning
        assert read(await get(world, ISSUER))["Warnings"] == []


@pytest.mark.parametrize(
    ("url", "options", "is_lost"),
    [
        ("https://old:8501", {}, True),
        ("https://[2001:db8::1]:8501", {"has_all_names": False}, True),
        ("https://ca1:9501", {"servers": 1}, True),
        ("https://CA1.:8501/", {}, False),
        ("https://balancer:8501", {"has_all_names": False}, False),
        ("https://proxy:8443", {}, False),
        ("https://proxy:8501/ca", {}, False),
        ("", {}, False),
    ],
)
def test_a_proxy_is_not_taken_for_a_lost_server(url, options, is_lost):
    cluster = {"names": ["ca1"], "ports": [8501], "has_all_names": True, "servers": 3}

    assert bool(lost_server(url, **cluster | options)) == is_lost


def test_doctor_warns_of_a_lost_server_and_needs_no_issuer():
    ca, lost = FakeCA(), lost_server("https://old:8501", names=["ca1"], ports=[8501], has_all_names=True, servers=3)
    ca.routes[ISSUER] = lambda *_: json.dumps({"Warnings": [lost]}).encode()
    with serving(ca) as address:
        api = API(Parsed(), {"CONSUL_HTTP_ADDR": address})
        (check,) = check_issuer(optional(api, routes.GET_CA_JWT_ISSUER))
        ca.routes[ISSUER] = lambda *_: Refusal(404, "unknown")

        assert check_issuer(optional(api, routes.GET_CA_JWT_ISSUER)) == []
    assert ("names no server" in check.result, "jwt-issuer enable" in check.remedy, check.is_warning) == (True,) * 3


@pytest.mark.parametrize(
    ("url", "works"),
    [
        ("http://10.0.0.1:8501", "https://10.0.0.1:8501"),
        ("https://10.0.0.1:8500", "https://10.0.0.1:8501"),
        ("https://10.0.0.1", "https://10.0.0.1:8501"),
        ("https://[2001:db8::1]/", "https://[2001:db8::1]:8501"),
        ("http://balancer:8501", "https://balancer:8501"),
        ("https://CA1:8501", ""),
        ("http://ca1:8500", ""),
        ("https://balancer", ""),
        ("https://ca1/proxied", ""),
        ("https://proxy:8500", ""),
    ],
)
def test_a_port_of_a_server_that_does_not_speak_the_scheme_is_named(url, works):
    found = wrong_port(url, servers=["ca1", "10.0.0.1", "2001:db8::1"], aliases=["balancer"], http=8500, https=8501)

    assert "".join(shlex.split(found.partition("run: ")[2])[-1:]).removeprefix("-url=") == works


async def test_enable_warns_of_a_port_at_which_the_server_has_no_https():
    async with internet() as net:
        us = await net.cluster("us")

        warnings = (await us.do("jwt-issuer", {"URL": "http://127.0.0.1:8501"}))["Warnings"]

        assert [each.rpartition("-url=")[2] for each in warnings] == ["https://127.0.0.1:8501"]
