"""The plan of a restore names everything that it takes back."""

import json

import pytest

from tests.testkit.operator.simulated import simulated


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("key", "value", "shown"),
    [
        ("LeafCertTTL", "24h", "24h -> 72h"),
        ("LeafDNSNames", "{service}.mesh.internal", "{service}.mesh.internal -> (none)"),
        ("CSRMaxPerSecond", "7", "7 -> 50"),
        ("LeafDNSNames", "", "(none) -> {service}.old.internal"),
    ],
)
async def test_a_setting_that_returns_is_named(tmp_path, key, value, shown):
    async with simulated(tmp_path) as place:
        if not value:
            await place.run("caserver config set LeafDNSNames={service}.old.internal")
        await place.run(f"caserver backup {tmp_path}/b.snap")
        assert "setting" not in await place.run(f"caserver restore -dry-run {tmp_path}/b.snap")
        await place.run(f"caserver config set {key}={value}")

        for flag in ("-dry-run", ""):
            printed = await place.run(f"caserver restore {flag} {tmp_path}/b.snap")
            rows = [" ".join(line.split()) for line in printed.splitlines() if line.startswith("setting")]
            assert rows == [f"setting {key} changes {shown}"], printed


async def test_the_loss_of_dns_names_has_the_warning_of_config_set(tmp_path):
    async with simulated(tmp_path) as place:
        await place.run(f"caserver backup {tmp_path}/b.snap")
        await place.run("caserver config set LeafDNSNames={service}.mesh.internal")
        (warning,) = json.loads(await place.run("caserver config set -dry-run -format=json LeafDNSNames="))["Warnings"]

        assert warning in await place.run(f"caserver restore -dry-run {tmp_path}/b.snap")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "row"),
    [
        ("services deny shop", "services allow shop", "denial returns"),
        ("services deny shop", "services deny cart", None),
        ("roots csr", "roots csr -discard", "CSR stays away"),
        ("jwt-issuer enable", "jwt-issuer disable", "setting stays away"),
        ("policies create -name=a", "policies update -name=a -description=b", "policy changes"),
        ("rotate", "rotate undo", "root becomes active"),
    ],
)
async def test_a_decision_after_the_backup_is_named_or_kept(tmp_path, before, after, row):
    async with simulated(tmp_path) as place:
        for line in (before, f"backup {tmp_path}/b.snap", after):
            await place.run(f"caserver {line}")

        printed = await place.run(f"caserver restore -dry-run -format=json {tmp_path}/b.snap")

        plan = json.loads(printed[printed.index("{") :])  # warnings come first

        assert [f"{each['Kind']} {each['Effect']}" for each in plan["Changes"]][:1] == ([row] if row else [])


async def test_the_remedy_for_a_denial_that_returns_works(tmp_path):
    async with simulated(tmp_path) as place:
        for line in ("services deny web", f"backup {tmp_path}/b.snap", "services allow web"):
            await place.run(f"caserver {line}")

        printed = await place.run(f"caserver restore {tmp_path}/b.snap")
        assert place.fleet.state.denied
        await place.run(next(line for line in printed.splitlines() if "denied again" in line).rpartition(": ")[2])

        assert not place.fleet.state.denied


async def test_the_plan_warns_only_the_caller_whose_token_vanishes(tmp_path):
    async with simulated(tmp_path) as place:
        await place.run(f"caserver backup {tmp_path}/b.snap")
        await place.run(f"caserver tokens create -policy-name=global-management -out={tmp_path}/new.token")
        assert "your own token" not in await place.run(f"caserver restore -dry-run {tmp_path}/b.snap")
        place.token = (tmp_path / "new.token").read_text().strip()

        for flag in ("-dry-run", ""):
            assert "your own token" in await place.run(f"caserver restore {flag} {tmp_path}/b.snap")

        assert (await place.type(["tokens"])).code
