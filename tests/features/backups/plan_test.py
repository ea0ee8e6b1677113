"""The plan of a restore names each setting of the CA that it takes back."""

import pytest

from tests.testkit.operator.simulated import simulated


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("key", "value", "shown"),
    [
        ("LeafCertTTL", "24h", "24h -> 72h"),
        ("LeafDNSNames", "{service}.mesh.internal", "{service}.mesh.internal -> (none)"),
        ("CSRMaxPerSecond", "7", "7 -> 50"),
    ],
)
async def test_a_setting_that_returns_is_named(tmp_path, key, value, shown):
    async with simulated(tmp_path) as place:
        await place.run(f"caserver backup {tmp_path}/b.snap")
        assert "setting" not in await place.run(f"caserver restore -dry-run {tmp_path}/b.snap")
        await place.run(f"caserver config set {key}={value}")

        for flag in ("-dry-run", ""):
            printed = await place.run(f"caserver restore {flag} {tmp_path}/b.snap")
            rows = [" ".join(line.split()) for line in printed.splitlines() if line.startswith("setting")]
            assert rows == [f"setting {key} changes {shown}"], printed
