from __future__ import annotations

import pytest

from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.audit_settings import AuditSettings


def read(text: str) -> AgentConfig:
    return AgentConfig.load([], flags={"dev": True, "hcl": [text]}, environ={}, hostname="ca1")


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        ("", AuditSettings()),
        ('audit { file = "/var/log/a.log" }', AuditSettings("/var/log/a.log")),
        ('audit { file = "stdout", required = true }', AuditSettings("stdout", required=True)),
    ],
)
def test_audit_settings_are_read(text: str, settings: AuditSettings) -> None:
    assert read(text).audit == settings


def test_audit_settings_of_consul_enterprise_are_ignored_with_a_warning() -> None:
    config = read('audit { enabled = true, sink "log" { type = "file" } }')

    assert config.audit == AuditSettings()
    assert any("audit.enabled, audit.sink" in warning for warning in config.warnings)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('audit { file = "audit.log" }', 'audit.file: "audit.log" is not absolute; use file ='),
        ("audit { required = true }", "audit.required: needs audit.file"),
        ('audit { path = "/x" }', "audit.path: unknown key"),
    ],
)
def test_a_fault_names_the_key_and_the_remedy(text: str, fault: str) -> None:
    with pytest.raises(InvalidConfig, match=fault):
        read(text)
