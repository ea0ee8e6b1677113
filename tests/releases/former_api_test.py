"""Requests and commands for release 8dec811 get their answers."""

import json

import pytest

from caserver.cli import main
from caserver.common.text.fields import Secret
from caserver.server.api.documents import ca as documents
from caserver.server.ca_settings import configuration
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.state.stored import model
from caserver.server.state.stored.model import Index
from tests.testkit.api.acl_world import get, guarded
from tests.testkit.api.world import KEYRING, running
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.scripted import scripted_server


async def test_an_agent_describes_its_settings():
    async with running(dev=False) as world:
        found = json.loads((await world.fetch("GET", "/v1/agent/self")).text)
    expected = {"DataDir": "c6/d1", "HTTPSPort": -1, "RPCBindAddr": "tcp://127.0.0.1:18611", "ACLMasterToken": "hidden"}

    assert {key: found["DebugConfig"][key] for key in expected} == expected
    assert "{Suffrage:Voter ID:n2 Address:127.0.0.1:18621}" in found["Stats"]["raft"]["latest_configuration"]


async def test_a_listed_policy_always_has_datacenters():
    async with guarded() as world:
        (policy,) = json.loads((await get(world, "/v1/acl/policies")).text)

    assert policy["Datacenters"] is None


@pytest.mark.parametrize(
    ("given", "sources"),
    [
        ({}, {"AddressSource": "VAULT_ADDR", "TokenSource": "VAULT_TOKEN"}),
        ({"token": "t"}, {"AddressSource": "VAULT_ADDR"}),
        ({"address": "https://vault.example.com", "token": "t"}, {}),
    ],
)
def test_the_configuration_says_what_comes_from_the_environment(given, sources):
    local = VaultLocal(address="https://vault.example.com", token=Secret("t"))
    parsed = parse_initial("vault", {"RootPKIPath": "r", "IntermediatePKIPath": "i", **given}, local=local)
    stored = model.Configuration(
        stored=configuration.seal(parsed, ConfigurationSeals(KEYRING), bytes(12)),
        create_index=Index(1),
        modify_index=Index(1),
    )

    shown = json.loads(documents.render(documents.Configuration.of(stored)))["Config"]

    assert {key: value for key, value in shown.items() if key.endswith("Source")} == sources


@pytest.mark.parametrize(("source", "status"), [("VAULT_TOKEN", 200), ("MY_TOKEN", 400)])
async def test_a_source_may_be_written_back_but_not_chosen(source, status):
    body = json.dumps({"Provider": "consul", "config": {"LeafCertTTL": "24h", "TokenSource": source}}).encode()
    async with running() as world:
        assert (await world.fetch("PUT", "/v1/connect/ca/configuration", body=body)).status == status


@pytest.mark.parametrize(("words", "code", "requests"), [("get-config -stale true", 0, 1), ("rotate dry-run", 1, 0)])
def test_only_a_command_that_reads_ignores_an_argument(words, code, requests, capsys):
    with scripted_server() as server:
        assert main(["connect", "ca", *words.split()], {"CONSUL_HTTP_ADDR": server.address}) == code

    assert len(server.asked) == requests
    assert f'argument "{words.split()[-1]}"' in capsys.readouterr().err


def test_the_sources_are_left_out_while_a_server_may_refuse_them():
    stored = model.StoredConfiguration("vault", '{"RootPKIPath":"r","IntermediatePKIPath":"i"}', (), model.Effective())
    shown = [documents.Configuration.of(model.Configuration(stored, 1, 1), level=level) for level in (1, 2)]

    assert [b"TokenSource" in documents.render(each) for each in shown] == [False, True]
