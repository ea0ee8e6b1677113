"""Return to a former root, distrust and withdraw a root: over HTTP and by command."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import Any

import pytest

from caserver.cli import main
from tests.testkit.api.world import World, running
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.rigs.nodes import DAY, csr_for, operator_root

CA = "/v1/connect/ca"
STEPS = ("plan=true&root=aa", "root=aa&shorten=true", "root=aa")  # of withdraw


async def put(world: World, target: str) -> dict[str, Any]:
    answer = await world.fetch("PUT", f"{CA}/{target}", advance=5)
    assert answer.status == 200, answer.text
    found: dict[str, Any] = json.loads(answer.text)
    return found


async def roots(world: World) -> dict[str, bool]:
    found = json.loads((await world.fetch("GET", f"{CA}/roots")).text)
    return {root["ID"]: root["Active"] for root in found["Roots"]}


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_rotation_is_undone_and_a_root_distrusted_and_withdrawn(leader: str) -> None:
    async with running(leader=leader) as world:
        (first,) = await roots(world)
        await put(world, "rotate")
        planned = await put(world, "undo?plan")
        assert (planned["Effect"], planned["Rotation"]["ToRootID"]) == ("rotate", first)
        assert (await roots(world))[first] is False

        await put(world, "undo")
        assert (await roots(world))[first] is True
        distrusted = await put(world, f"distrust?root={first}")
        assert any(f"withdraw {first}" in each for each in distrusted["Warnings"])
        refused = await world.fetch("PUT", f"{CA}/undo")
        assert (refused.status, "is distrusted" in refused.text) == (400, True)

        removed = await put(world, f"withdraw?root={first}")
        assert len(removed["Steps"]) == 2  # also the root that had cross-signed it
        assert list((await roots(world)).values()) == [True]


async def test_a_plan_says_why_a_root_cannot_be_withdrawn() -> None:
    async with running() as world:
        (active,) = await roots(world)
        planned = await put(world, f"withdraw?plan&root={active}")
        assert "caserver roots distrust" in planned["Faults"][0]
        assert (await world.fetch("PUT", f"{CA}/withdraw")).status == 400
        stale = await world.fetch("PUT", f"{CA}/undo?cas=99")
        assert stale.status == 409


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
async def test_a_configuration_is_planned_like_every_change(method: str) -> None:
    async with running() as world:
        before = await roots(world)
        body = b'{"Provider": "consul", "Config": {"PrivateKeyBits": 384}}'
        planned = await world.fetch(method, f"{CA}/configuration?plan", body=body)
        assert json.loads(planned.text)["Effect"] == "rotate"
        assert await roots(world) == before


async def test_a_mistyped_option_changes_nothing() -> None:
    async with running() as world:
        before = await roots(world)
        for target in ("rotate?dry-run", "undo?paln", "distrust?root=", "distrust?rot=aa", "withdraw?dry-run&root=aa"):
            assert (await world.fetch("PUT", f"{CA}/{target}")).status == 400, target
        assert await roots(world) == before


async def test_the_shown_beginning_of_an_id_names_a_root() -> None:
    async with running() as world:
        (first,) = await roots(world)
        await put(world, "rotate")
        assert (await put(world, f"withdraw?plan&root={first[:11]}"))["Steps"]
        assert (await put(world, f"withdraw?plan&root={first[:8]}"))["Faults"]  # too short, perhaps a mistake
        second = next(root for root, active in (await roots(world)).items() if active)
        assert (await put(world, f"distrust?plan&root={second[:11]}"))["Effect"] == "rotate"


PLAN: dict[str, Any] = {
    "Effect": "store",
    "Reason": "",
    "Faults": [],
    "Warnings": ["services without a leaf of another root: web"],
    "Steps": ["Remove the root aa from the trust bundle."],
    "Effects": [],
    "Changes": [],
    "ModifyIndex": 7,
    "Permissions": [],
    "Rotation": None,
}


@pytest.mark.parametrize(
    ("words", "target", "head"),
    [
        (["withdraw", "-now", "aa"], "withdraw?root=aa", "Root withdrawn!"),
        (["withdraw", "-dry-run", "aa"], "withdraw?plan=true&root=aa", "Nothing has changed yet. The plan:"),
        (["distrust", "aa"], "distrust?root=aa", "Root distrusted!"),
        (["undo"], "undo", "Returned to the former root!"),
        (["renew-intermediate"], "renew-intermediate", "Intermediate renewed!"),
    ],
    ids=lambda each: each[0] if isinstance(each, list) else "",
)
def test_a_command_shows_steps_and_warnings(
    capsys: pytest.CaptureFixture[str], words: list[str], target: str, head: str
) -> None:
    with scripted_server() as server:
        server.answers(json.dumps(PLAN))
        code = main(["connect", "ca", words[0], f"-http-addr={server.address}", *words[1:]], {})

    details = (
        "\n\n1. Remove the root aa from the trust bundle.\n\nWarning: services without a leaf of another root: web\n"
    )
    assert (code, capsys.readouterr().out) == (0, head + details)
    assert (server.asked[0].method, server.asked[0].target) == ("PUT", f"{CA}/{target}")


@pytest.mark.parametrize("words", [["withdraw"], ["distrust", "aa", "bb"]])
def test_a_wrong_number_of_roots_is_refused(capsys: pytest.CaptureFixture[str], words: list[str]) -> None:
    assert main(["connect", "ca", *words], {}) == 1
    assert "name one root" in capsys.readouterr().err


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("status", "body", "waits"),
    [(200, '{"Effect": "store"}', True), (200, '{"Effect": "nothing"}', False), (400, "", False), (409, "", False)],
)
def test_withdraw_waits_only_if_chains_were_shortened(capsys, status: int, body: str, waits: bool) -> None:
    with scripted_server() as server:
        server.answers_in_turn(body, body, status=status)
        began = time.monotonic()
        assert main(["connect", "ca", "withdraw", f"-http-addr={server.address}", "aa"], {}) == 0
    assert ("Chains shortened" in capsys.readouterr().err) == waits
    assert not waits or time.monotonic() - began > 6
    assert [each.target for each in server.asked] == [f"{CA}/withdraw?{step}" for step in STEPS]


def test_withdraw_waits_as_long_as_pods_need_for_their_secrets(capsys) -> None:
    late = {"Warnings": ["pods are late"], "WarningCodes": [{"Code": "SecretsLoadLate", "Values": {"seconds": 1}}]}
    with scripted_server() as server:
        server.answers(json.dumps(PLAN | {"Effect": "store"} | late))
        assert main(["connect", "ca", "withdraw", f"-http-addr={server.address}", "aa"], {}) == 0
    assert capsys.readouterr().err == "Chains shortened. Waiting 1 s until services have loaded them.\n"


@pytest.mark.slow
def test_withdraw_names_holders_that_are_behind_before_it_acts() -> None:
    warnings = ["holders whose leaf proxies will reject: web on \x1b[2J", "after the withdrawal, run: a backup"]
    with scripted_server() as server:
        server.answers_in_turn(json.dumps({"Effect": "store", "Warnings": warnings}))
        words = ["-m", "caserver", "connect", "ca", "withdraw", f"-http-addr={server.address}", "aa"]
        with subprocess.Popen([sys.executable, *words], stderr=subprocess.PIPE, text=True) as command:
            said = command.stderr.readline() + command.stderr.readline()
            command.terminate()
            said += command.stderr.read()
    assert "Ctrl-C" in said
    assert "web on" in said
    assert "\x1b" not in said
    assert "a backup" not in said
    assert [each.target for each in server.asked] == [f"{CA}/withdraw?{STEPS[0]}"]


def test_install_chain_sends_the_flag_for_a_withdrawn_root(tmp_path) -> None:
    (chain := tmp_path / "chain.pem").write_text(operator_root("ec-256")["RootCert"])
    with scripted_server() as server:
        words = ["install-chain", f"-http-addr={server.address}", "-allow-withdrawn-root", str(chain)]
        assert main(["connect", "ca", *words], {}) == 0
    assert [each.target for each in server.asked] == [f"{CA}/install-chain?allow-withdrawn-root=true"]


@pytest.mark.parametrize("answered", [0, 1], ids=["plan", "shorten"])
def test_withdraw_stops_if_an_earlier_step_fails(capsys, answered: int) -> None:
    with scripted_server() as server:
        server.answers_in_turn(*["{}"] * answered)
        server.answers_in_turn("outcome unknown", status=500)
        assert main(["connect", "ca", "withdraw", f"-http-addr={server.address}", "aa"], {}) == 1
    assert "the root is still trusted" in capsys.readouterr().err
    assert [each.target for each in server.asked] == [f"{CA}/withdraw?{step}" for step in STEPS[: answered + 1]]


def test_all_steps_of_withdraw_name_the_datacenter() -> None:
    with scripted_server() as server:
        server.answers_in_turn('{"Effect": "nothing"}')
        assert main(["connect", "ca", "withdraw", f"-http-addr={server.address}", "-datacenter=dc2", "aa"], {}) == 0
    assert ["dc=dc2" in each.target for each in server.asked] == [True] * len(STEPS)


async def test_a_shortened_chain_has_a_higher_index_and_the_same_key() -> None:
    async with running(leader="n2") as world:
        (first,), path = await roots(world), "/v1/agent/connect/ca/leaf/web"
        await put(world, "rotate")
        before = json.loads((await world.fetch("GET", path, advance=5)).text)
        assert (await put(world, f"withdraw?root={first}&shorten"))["Effect"] == "store"
        after = json.loads((await world.fetch("GET", f"{path}?index={before['ModifyIndex']}")).text)
        assert [each["CertPEM"].count("BEGIN") for each in (before, after)] == [2, 1]
        assert after["ModifyIndex"] > before["ModifyIndex"]
        assert after["PrivateKeyPEM"] == before["PrivateKeyPEM"]
        assert first in await roots(world)


async def test_a_client_with_its_own_key_is_told_to_renew_before_a_link_ends() -> None:
    async with running() as world:
        await put(world, "rotate")
        await world.fetch("PATCH", f"{CA}/configuration", body=b'{"Config": {"LeafCertTTL": "720h"}}')
        body = json.dumps({"CSR": csr_for("web", trust_domain=world.log.state.trust_domain)}).encode()
        signed = await world.fetch("PUT", f"{CA}/sign", body=body)
    assert 10 * DAY - 600 < int(signed.headers["X-Caserver-Renew-After"]) < 10 * DAY - 60
