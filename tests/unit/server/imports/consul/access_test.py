"""The tokens of a real snapshot have the permissions that Consul 1.8.7 gave them, or none."""

from datetime import UTC, datetime

import pytest

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.node import archive
from caserver.server.state.stored.acl import ServiceIdentity
from tests.testkit.builders.consul_snapshots import KEYRING, POLICY, ROLE, first_state, taken, taken_from, token
from tests.testkit.builders.states import restores
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy
from tests.testkit.programs.consul_tokens import ASKED, KEPT, LEFT_OUT, SNAPSHOT, secret_of, stored_verdicts
from tests.testkit.rigs.assembled import agent_settings, assembled


def permits(default_policy):
    """Return a function that says whether a token has a permission after the takeover."""
    with SNAPSHOT.open("rb") as file:
        clock = ManualClock(datetime.fromtimestamp(archive.unpack(file)[0].saved_at, UTC))
    log, config = FakeLog(), agent_settings(acl=ACLSettings(enabled=True, default_allow=default_policy == "allow"))
    for command in restores(first_state(taken_from(SNAPSHOT.read_bytes()))):
        log.commit(command)
    gate = assembled(log, keyring=KEYRING, clock=clock, entropy=SeededEntropy(), config=config).gate
    return lambda name, permission: gate.refusal(Caller(name and Secret(secret_of(name))), permission) is None


@pytest.mark.parametrize("default_policy", ["deny", "allow"])
def test_a_token_has_the_permissions_that_it_had_in_consul_or_none(default_policy):
    has = permits(default_policy)

    def allowed(name):
        return " ".join(asked for asked, (_, _, permission) in ASKED.items() if has(name, permission))

    assert {name: allowed(name) for name in KEPT} == stored_verdicts(default_policy)
    assert {allowed(name) for name in (None, *LEFT_OUT)} == {""}


def template(kind, name="", *datacenters):
    return {"TemplateName": f"builtin/{kind}", "TemplateVariables": {"Name": name}, "Datacenters": datacenters}


READS = {"node * read", "service * read"}
NOMAD = {"agent * read", "node * read", "service * write"}


@pytest.mark.parametrize(
    ("templated", "rules", "services"),
    [
        ([template("service", "web", "dc2", "dc1")], set(), ["web"]),
        ([template("service", "web"), template("dns"), template("service", "db", "dc2")], READS, ["web"]),
        ([template("node", "n1", "dc1")], {"node n1 write", "service * read"}, []),
        ([template("api-gateway", "NAME.gw")], READS | {"service NAME.gw write"}, []),
        ([{"TemplateName": "builtin/nomad-client"}], NOMAD, []),
        ([template("nomad-server")], NOMAD | {"acl  write"}, []),
        ([template("workload-identity", "web")], set(), []),
        ([template("nomad-server", "", "dc2"), template("new", "", "dc2")], set(), []),
    ],
)
def test_a_templated_policy_grants_its_rules_in_its_datacenters(templated, rules, services):
    role = {"ID": "role", "TemplatedPolicies": templated[1:]}
    acl = first_state(taken(token(TemplatedPolicies=templated[:1], Roles=[{"ID": "role"}]), (ROLE, role))).acl

    grants = [grant for each in acl.tokens["added"].policies for grant in acl.policies[each].grants]
    assert {f"{each.resource} {each.name}{'*' * each.prefix} {each.access}" for each in grants} == rules
    assert acl.tokens["added"].service_identities == tuple(map(ServiceIdentity, services))


@pytest.mark.parametrize(
    ("templated", "said"),
    [
        ([template("service", "web", "dc2"), template("service", "web")], "ambiguous"),
        ([template("nomad-server", "a", "dc2"), template("nomad-server", "", "dc1")], "ambiguous"),
        ([template("nomad-client", "n1")], "variable Name"),
        ([template("service", "web") | {"TemplateVariables": {"Name": "web", "Port": "80"}}], "variable Port"),
        ([template("api-gateway", 'a" { policy = "read" } acl = "write" key "')], "invalid"),
        ([template("service")], "invalid"),
    ],
)
def test_a_token_with_an_unclear_templated_policy_is_left_out(templated, said):
    takeover = taken(token(TemplatedPolicies=templated))

    assert said in dict(takeover.left_out)["token added"]
    assert "added" not in first_state(takeover).acl.tokens


def test_every_cause_is_named_at_once():
    policy = {"ID": "p", "Name": "p", "Rules": 'servise "a" {}\noperator = "all"', "Syntax": 1}
    added = token(Policies=[{"ID": "p"}], TemplatedPolicies=[template("new")], AuthMethod="k8s", Limits=[1])

    said = dict(taken(added, (POLICY, policy)).left_out)

    assert all(each in said["policy p"] for each in ("Syntax", "servise", '"all"'))
    assert all(each in said["token added"] for each in ("policy p", "builtin/new", "k8s", "Limits"))
