"""Start with recorded configuration files of Consul, and compare the first answers with the recorded ones."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.common.text.fields import fault_text
from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig, ConnectSettings
from caserver.server.providers.builtin.factory import initial_root_faults
from tests.contract.consul.differences import file_difference
from tests.contract.recordings import FILES, in_scope
from tests.testkit.api.world import CLUSTER_ID, running
from tests.testkit.builders.formats import parse_initial
from tests.testkit.judges.consul_shapes import assert_same_shape

PATHS = {
    "roots": "/v1/connect/ca/roots",
    "config": "/v1/connect/ca/configuration",
    "leaf": "/v1/agent/connect/ca/leaf/web",
}
# Files that Consul refuses, too: name -> parts of caserver's error.
TEXTS = {
    "c05-bad-provider": ["nope is not a valid CA provider"],
    "c05-bad-ttl-str": ["error decoding config: 1 error(s) decoding:", "LeafCertTTL", 'time: invalid duration "abc"'],
    "c05-ca-config-string": ["connect.ca_config", "map", "string"],
    "c05-ca-provider-number": ["connect.ca_provider", "string", "number"],
    "c05-unknown-connect-key": ["connect.foo"],
}


def check(connect: ConnectSettings) -> None:
    """Check the CA configuration as the agent does before it starts."""
    now = datetime(2026, 11, 23, 12, tzinfo=UTC)
    configuration = parse_initial(connect.ca_provider, connect.ca_config)
    faults = initial_root_faults(configuration, now=now, spare_id=CLUSTER_ID, check_validity=False)
    if faults:
        raise InvalidConfig(fault_text(faults))


def loaded(path: Path, text: str) -> AgentConfig:
    path.write_text(text)
    return AgentConfig.load(
        [str(path)],
        flags={"data_dir": str(path.parent)},
        environ={},
        hostname="n1",
        check_ca=check,
    )


@pytest.mark.parametrize("name", in_scope(FILES))
async def test_a_configuration_file_has_the_recorded_effect(name: str, tmp_path: Path) -> None:
    recording = FILES[name]
    path = tmp_path / f"{name}.{recording['ext']}"
    if name in TEXTS or file_difference(name):
        with pytest.raises(InvalidConfig) as refused:
            loaded(path, recording["config_file"])
        for part in TEXTS.get(name) or [str(file_difference(name))]:
            assert part in refused.value.detail
        assert recording["started"] is (name not in TEXTS)
        return
    config = loaded(path, recording["config_file"])
    async with running(dev=False, enabled=config.connect.enabled, config=dict(config.connect.ca_config)) as world:
        for kind, (status, body) in recording["answers"].items():
            answered = await world.fetch("GET", PATHS[kind])
            assert answered.status == status
            if status != 200:
                assert answered.text == body
                continue
            assert_same_shape(json.loads(body), json.loads(answered.text))
            if kind == "config":
                assert json.loads(answered.text)["Config"] == json.loads(body)["Config"]
