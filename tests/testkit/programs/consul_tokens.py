"""Tokens in a real Consul, and the requests that it allows each of them.

``python -m tests.testkit.programs.consul_tokens`` stores a snapshot with these tokens, and Consul's verdicts. Tests without
Consul use both; ``tests/cluster/from_consul_test.py`` compares the verdicts with the program.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from uuid import NAMESPACE_URL, uuid5

from caserver.server.acl import permissions
from tests.testkit.processes.cluster import CONFIGURATION, MANAGEMENT, ROOT, Node
from tests.testkit.programs.consul import consul_server

SNAPSHOT, VERDICTS = (ROOT / f"tests/contract/data/consul-tokens.{each}" for each in ("tgz", "json"))

# Name -> method, path, and the permission that the route needs in caserver.
ASKED = {
    **{
        name: ("GET", f"/v1/agent/connect/ca/leaf/{name}", permissions.SERVICE_WRITE.of(name))
        for name in ("web", "web-2", "web-sidecar-proxy", "db")
    },
    "agent": ("GET", "/v1/agent/self", permissions.AGENT_READ.of("n1")),
    "configuration": ("GET", CONFIGURATION, permissions.OPERATOR_READ),
    "auth-methods": ("GET", "/v1/acl/auth-methods", permissions.ACL_READ),
    "new-token": ("PUT", "/v1/acl/token", permissions.MANAGEMENT),
}
NOT_DB = 'service "db" { policy = "deny" }'
_ALL, _MISSPELT = 'service_prefix "" { policy = "write" }', f'{NOT_DB}\nservise "web" {{ policy = "deny" }}'
_POLICIES = {  # name -> rules and datacenters; Consul runs in dc1
    "all": (_ALL,),
    "not-db": (NOT_DB,),
    "read-w": ('service_prefix "w" { policy = "read" }\nservice "web-2" { policy = "write" }',),
    "json": ('{"service": {"db": {"policy": "write"}}, "key_prefix": {"": {"policy": "list"}}}',),
    "operator": ('operator = "write"\nagent "n1" { policy = "read" }',),
    "reader": ('operator = "read"\nacl = "read"',),
    "twice": ('service "web" { policy = "write" }\nservice "web" { policy = "deny" }',),
    "capitals": ('Service_Prefix "" { Policy = "Write" intentions = "" }\nservice "db" { policy = "Deny" }',),
    "ignored": ('key "${a}" { policy = "read" }\nnamespace_prefix "" { acl = "write" }\noperator = ""',),
    "acl-in-capitals": ('acl = "Write"',),
    "misspelt": (_MISSPELT,),
    "all-in-both": (_ALL, "dc2", "dc1"),
    "all-in-dc2": (_ALL, "dc2"),
    "none-in-dc2": ('service_prefix "" { policy = "deny" }', "dc2"),
    "operator-in-dc2": ('operator = "write"', "dc2"),
    "misspelt-in-dc2": (_MISSPELT, "dc2"),
    "deleted": ('service "web" { policy = "write" }',),
}


def _linked(names: str) -> dict[str, object]:
    return {"Policies": [{"Name": name} for name in names.split(" and ")]}


def _web(*datacenters: str) -> dict[str, object]:
    return {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": datacenters}]}


def _node(datacenter: str) -> dict[str, object]:
    return {"NodeIdentities": [{"NodeName": "n1", "Datacenter": datacenter}]}


_ROLES = {"limited": _linked("not-db") | _web(), "broken": _linked("misspelt"), "dc2": _web("dc2") | _node("dc2")}
KEPT = {
    **{
        names: _linked(names)
        for names in (
            *("all", "json", "operator", "reader", "global-management", "deleted", "all-in-both", "all-in-dc2"),
            *(f"all and {name}" for name in ("not-db", "read-w", "none-in-dc2", "misspelt-in-dc2")),
            *("capitals", "capitals and read-w", "ignored", "all and ignored", "all and twice"),
            *(f"reader and {name}" for name in ("operator", "operator-in-dc2")),
        )
    },
    "nothing": {},
    "web, local and expiring": _web() | {"Local": True, "ExpirationTTL": "1h"},
    "web and read-w": _web() | _linked("read-w"),
    **{f"web in {each}": _web(each) for each in ("dc1", "dc2")},
    **{f"node in {each}": _node(each) for each in ("dc1", "dc2")},
    "all and role limited": _linked("all") | {"Roles": [{"Name": "limited"}]},
    "role dc2": {"Roles": [{"Name": "dc2"}]},
}
LEFT_OUT = {
    **{f"all and {name}": _linked(f"all and {name}") for name in ("acl-in-capitals", "misspelt")},
    "web and capitals": _web() | _linked("capitals"),  # Consul prefers the identity's "read" to "Write"
    "all and role broken": _linked("all") | {"Roles": [{"Name": "broken"}]},
}


def secret_of(name: str) -> str:
    """Return the secret of a token in ``KEPT`` or ``LEFT_OUT``."""
    return str(uuid5(NAMESPACE_URL, name))


def create_tokens(consul: Node) -> None:
    """Create all tokens, and give the anonymous one a policy that caserver refuses."""

    def put(path: str, body: dict[str, object]) -> dict[str, str]:
        reply = consul.put(f"/v1/acl/{path}", body, token=MANAGEMENT)
        assert reply.status == 200, reply.text
        return reply.json()

    ids = {
        name: put("policy", {"Name": name, "Rules": rules, "Datacenters": datacenters})["ID"]
        for name, (rules, *datacenters) in _POLICIES.items()
    }
    for name, members in _ROLES.items():
        put("role", {"Name": name, **members})
    put("token/00000000-0000-0000-0000-000000000002", _linked("misspelt"))
    for name, members in (KEPT | LEFT_OUT).items():
        put("token", {"SecretID": secret_of(name), "Description": name, **members})
    assert consul.request("DELETE", f"/v1/acl/policy/{ids['deleted']}", token=MANAGEMENT).status == 200


def allowed(node: Node, secret: str) -> str:
    """Return the names of the requests in ``ASKED`` that a server allows."""
    replies = {
        name: node.request(method, path, {} if method == "PUT" else None, token=secret)
        for name, (method, path, _) in ASKED.items()
    }
    for each in replies.values():
        assert each.status == 200 or "Permission denied" in each.text or "ACL not found" in each.text
    return " ".join(name for name, reply in replies.items() if reply.status == 200)


def verdicts(node: Node) -> dict[str, str]:
    """Return what a server allows each token in ``KEPT``."""
    return {name: allowed(node, secret_of(name)) for name in KEPT}


def stored_verdicts(default_policy: str) -> dict[str, str]:
    """Return the ``verdicts`` of Consul 1.8.7."""
    return json.loads(VERDICTS.read_text())[default_policy]


def _record() -> None:
    found = {}
    for default_policy in ("allow", "deny"):
        with tempfile.TemporaryDirectory() as directory, consul_server(Path(directory), default_policy) as consul:
            create_tokens(consul)
            SNAPSHOT.write_bytes(consul.get("/v1/snapshot", token=MANAGEMENT).body)
            found[default_policy] = verdicts(consul)
    VERDICTS.write_text(json.dumps(found, indent=2) + "\n")


if __name__ == "__main__":
    _record()
