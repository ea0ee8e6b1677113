from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec import structs
from structlog.testing import capture_logs

from caserver.common.environment import InlineWorkers, SystemClock
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig, ReloadFailed
from caserver.server.api.documents.agent import KeptSetting, Reloaded
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.reloading import Reloading
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.rigs.nodes import KEYRING
from tests.testkit.rigs.reloading import Agent, check_connect, config


def reloading(agent: Agent, before: AgentConfig, read: Callable[[], AgentConfig]) -> Reloading:
    made = Reloading(
        before, read=read, keyring=KEYRING, clock=SystemClock(), workers=InlineWorkers(), check_connect=check_connect
    )
    made.start(agent.apply, initialized=lambda: agent.initialized)
    return made


async def test_a_reload_applies_reloadable_settings() -> None:
    agent, fresh = Agent(), config(log_level="debug", limits__leaf_cache_max=5, http_config__allowed_hosts=["x"])
    held = reloading(agent, config(), lambda: fresh)

    with capture_logs() as lines:
        found = await held.reload()

    assert found == Reloaded(changed=("limits", "http_config", "log_level"))
    assert agent.applied == [held.config]
    assert (held.config.log_level, held.config.limits.leaf_cache_max) == ("debug", 5)
    assert [line["event"] for line in lines] == ["settings reloaded"]


async def test_a_reload_names_settings_that_need_a_restart() -> None:
    agent = Agent()
    fresh = config(node_name="n2", ports__http=9999, client_addr="127.0.0.2", log_level="warn", datacenter="x")
    held = reloading(agent, config(), lambda: fresh)

    with capture_logs() as lines:
        found = await held.reload()

    named = ("node_name", "datacenter", "client_addr, addresses or unix_sockets", "ports")
    assert found == Reloaded(
        ("log_level",),
        tuple(KeptSetting.of(name, Note(NoteCode.RESTART_SERVER, "restart the agent to use it")) for name in named),
    )
    assert (held.config.node_name, held.config.ports.http, held.config.log_level) == ("n1", 8500, "warn")
    assert [line["event"] for line in lines if line["log_level"] == "warning"] == [
        "node_name: changed, but not applied: restart the agent to use it",
        "datacenter: changed, but not applied: restart the agent to use it",
        "client_addr, addresses or unix_sockets: changed, but not applied: restart the agent to use it",
        "ports: changed, but not applied: restart the agent to use it",
    ]


@pytest.mark.parametrize(
    ("changed", "named"),
    [
        ({"advertise_addr": "192.0.2.7"}, "advertise_addr"),
        ({"bind_addr": "127.0.0.3"}, "bind_addr"),
        ({"bind_addr": "127.0.0.3", "advertise_addr": "192.0.2.7"}, "bind_addr"),
    ],
)
async def test_a_changed_address_is_named_as_in_the_file(changed: dict[str, str], named: str) -> None:
    held = reloading(Agent(), config(), lambda: config(**changed))

    with capture_logs() as lines:
        await held.reload()

    assert [line["event"] for line in lines if line["log_level"] == "warning"] == [
        f"{named}: changed, but not applied: restart the agent to use it"
    ]


async def test_one_fault_keeps_all_settings() -> None:
    def broken() -> AgentConfig:
        raise InvalidConfig("n1.hcl:3: log_level: loud is not a log level\nn1.hcl: data_dri: unknown key")

    agent, before = Agent(), config()
    held = reloading(agent, before, broken)

    with capture_logs() as lines, pytest.raises(ReloadFailed, match="data_dri: unknown key"):
        await held.reload()

    assert (agent.applied, held.config) == ([], before)
    assert [(line["log_level"], len(line["faults"])) for line in lines] == [("error", 2)]


async def test_a_half_written_certificate_keeps_the_old_one(tmp_path: Path) -> None:
    pair = WebCA(tmp_path).issue("a", hosts=("one.example",))
    agent, with_tls = Agent(), config(cert_file=str(pair.cert), key_file=str(pair.key))
    held = reloading(agent, with_tls, lambda: with_tls)
    whole = pair.cert.read_text()

    pair.cert.write_text(whole[: len(whole) // 2])
    with pytest.raises(ReloadFailed, match=r"cert_file: .*a certificate is cut off"):
        await held.reload()
    pair.cert.write_text(whole)
    await held.reload()

    assert len(agent.endpoints) == 1
    assert [each.tls is not None for each in agent.endpoints[0].listeners] == [False, True]


async def test_https_cannot_be_turned_on_by_a_reload(tmp_path: Path) -> None:
    pair = WebCA(tmp_path).issue("a")
    agent, fresh = Agent(), config(cert_file=str(pair.cert), key_file=str(pair.key))
    held = reloading(agent, config(), lambda: fresh)

    with capture_logs() as lines:
        await held.reload()

    assert held.config.tls is None
    assert len(agent.endpoints[0].listeners) == 1
    assert lines[1]["event"] == "tls: changed, but not applied: restart the agent to turn HTTPS on or off"


async def test_a_reload_during_the_start_waits_for_its_end() -> None:
    agent, settings = Agent(), config()
    held = Reloading(
        settings,
        read=lambda: structs.replace(settings, log_level="warn"),
        keyring=KEYRING,
        clock=SystemClock(),
        workers=InlineWorkers(),
        check_connect=check_connect,
    )
    waiting = asyncio.ensure_future(held.reload())
    await asyncio.sleep(0)

    assert agent.applied == []
    held.start(agent.apply, initialized=lambda: True)
    await waiting

    assert [each.log_level for each in agent.applied] == ["warn"]


async def test_a_reload_applies_the_acl_block() -> None:
    agent, fresh = Agent(), config(acl__enabled=True, acl__default_policy="deny", acl__tokens__agent="b" * 36)
    held = reloading(agent, config(), lambda: fresh)

    with capture_logs() as lines:
        await held.reload()

    assert held.config.acl == ACLSettings(enabled=True, default_allow=False, agent=Secret("b" * 36))
    assert [line["event"] for line in lines] == ["settings reloaded"]


async def test_the_first_ca_configuration_may_change_until_the_ca_is_initialized() -> None:
    agent = Agent(initialized=False)
    fresh = config(connect__ca_config={"leaf_cert_ttl": "24h"}, connect__authorize_default="deny")
    held = reloading(agent, config(), lambda: fresh)

    await held.reload()
    assert held.config.connect.ca_config == {"leaf_cert_ttl": "24h"}
    assert held.config.connect.authorize_default is None

    agent.initialized = True
    fresh = config(connect__ca_config={"leaf_cert_ttl": "48h"})
    with capture_logs() as lines:
        await held.reload()
    assert held.config.connect.ca_config == {"leaf_cert_ttl": "24h"}
    (event,) = [line["event"] for line in lines if line["log_level"] == "warning"]
    assert "connect: changed, but not applied: it configures a new cluster only" in event


async def test_an_invalid_first_ca_configuration_keeps_all_settings() -> None:
    agent, before = Agent(initialized=False), config()
    held = reloading(agent, before, lambda: config(connect__ca_config={"leaf_cert_tll": "24h"}, log_level="warn"))

    with capture_logs(), pytest.raises(ReloadFailed, match="leaf_cert_tll"):
        await held.reload()

    assert (agent.applied, held.config) == ([], before)
