"""A token for one service neither occupies nor exhausts the signer."""

from __future__ import annotations

import json
from collections import Counter

import pytest

from caserver.common.text.fields import Secret
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import ClientCSR, IssuedLeaf, ServiceKey, SignForClients
from tests.testkit.api.acl_world import get, guarded, put, secret_of
from tests.testkit.api.signing import csr, rules
from tests.testkit.api.world import World
from tests.testkit.keys import private_key

SIGN = "/v1/connect/ca/sign"
LIST = 100  # CSRs of one request


def unproven(pem: str) -> str:
    """The same CSR with a broken signature: only a check of the signature finds it."""
    lines = pem.splitlines()
    last = lines[-2]
    at = len(last.rstrip("=")) - 5
    lines[-2] = last[:at] + ("A" if last[at] != "A" else "B") + last[at + 1 :]
    return "\n".join(lines) + "\n"


async def signed(world: World, token: str, pems: list[str]) -> list[str]:
    """Return ``leaf`` or the text of the error for each CSR."""
    answered = await put(world, SIGN, {"CSRs": pems}, token)
    assert answered.status == 200, answered.text
    return ["leaf" if "CertPEM" in each else each["Error"] for each in json.loads(answered.text)]


async def test_permission_is_checked_before_the_signature_of_a_csr() -> None:
    async with guarded() as world:
        token = await secret_of(world, rules("web"))
        own, other = unproven(csr(world, "web")), unproven(csr(world, "db"))

        refused, denied = await signed(world, token, [own, other])

    assert "does not match its key" in refused
    assert "lacks permission 'service:write' on " in denied


async def test_the_leader_checks_the_client_of_each_key() -> None:
    async with guarded() as world:
        web, db = [Secret(await secret_of(world, rules(service))) for service in ("web", "db")]
        key = public_key_der(private_key("ec-256").public_key())
        wanted = [("web", web), ("db", web), ("db", db), ("web", None), ("web", Secret("unknown"))]
        keys = tuple(ServiceKey(service, key, token, "10.0.0.1:9") for service, token in wanted)
        answer = await world.node.leader.execute(Caller(source="n1"), SignForClients(keys))

    found = [each.service if isinstance(each, IssuedLeaf) else each.detail.partition(":")[0] for each in answer.results]
    assert found == ["web", "Permission denied", "db", "Permission denied", "ACL not found"]


async def test_the_leader_checks_the_client_of_each_csr_before_it_reads_the_csr() -> None:
    async with guarded() as world:
        web = Secret(await secret_of(world, rules("web")))
        wanted = [(csr(world, "web"), web), (csr(world, "db"), web), ("no PEM", web), ("no PEM", None)]
        request = SignForClients(tuple(ClientCSR(pem, token, "10.0.0.1:9") for pem, token in wanted))
        answer = await world.node.leader.execute(Caller(source="n1"), request)

    assert [each.service if isinstance(each, IssuedLeaf) else each.kind for each in answer.results] == [
        "web",
        "PermissionDenied",
        "InvalidCSR",
        "PermissionDenied",
    ]


async def test_refusals_leave_few_log_lines(capsys: pytest.CaptureFixture[str]) -> None:
    async with guarded() as world:
        token = await secret_of(world, rules("web"))
        pems = [csr(world, f"other-{number}") for number in range(LIST)]
        for _ in range(3):
            assert all(each.startswith("Permission denied: ") for each in await signed(world, token, pems))

    lines = [line for line in "".join(capsys.readouterr()).splitlines() if "access denied" in line]
    assert len(lines) == 1
    assert "other-0" in lines[0]


async def test_leaves_over_the_limit_leave_no_log_lines(capsys: pytest.CaptureFixture[str]) -> None:
    async with guarded() as world:
        greedy = await secret_of(world, rules("web"))
        await signed(world, greedy, [csr(world, "web")] * LIST)
        statuses = {(await get(world, "/v1/agent/connect/ca/leaf/web", greedy)).status for _ in range(5)}

    assert statuses == {429}
    assert "leaf not issued" not in "".join(capsys.readouterr())


@pytest.mark.slow
async def test_one_token_does_not_use_up_the_rate_of_the_others() -> None:
    async with guarded() as world:
        greedy = await secret_of(world, rules("web"))
        others = [(f"svc-{number}", await secret_of(world, rules(f"svc-{number}"))) for number in range(30)]
        flood = Counter(await signed(world, greedy, [csr(world, "web")] * LIST))
        statuses = [(await get(world, f"/v1/agent/connect/ca/leaf/{name}", token)).status for name, token in others]

    assert flood["leaf"] == 50  # the whole burst, because no other caller is active
    assert set(statuses) == {200}


async def test_a_list_of_one_csr_reports_its_fault_inside() -> None:
    async with guarded(config={"csr_max_per_second": 1}) as world:
        token = await secret_of(world, rules("web"))
        pems = ["", csr(world, "db"), csr(world, "web"), csr(world, "web")]

        empty, denied, first, second = [(await signed(world, token, [each]))[0] for each in pems]

    assert ("no PEM" in empty, "lacks permission" in denied, first, "Rate limit" in second) == (
        True,
        True,
        "leaf",
        True,
    )


@pytest.mark.parametrize("count", [1, 2])
async def test_a_list_fails_as_a_whole_if_the_cluster_cannot_sign(count: int) -> None:
    async with guarded() as world:
        body = json.dumps({"CSRs": [csr(world, "web")] * count}).encode()
        headers = {"X-Consul-Token": await secret_of(world, rules("web"))}
        world.clock.set_wall(20 * 366 * 86400)  # after the end of the root

        assert (await world.fetch("PUT", SIGN, headers, body, advance=10)).status == 503
