"""The declarations of settings agree with the code that reads them, so the tables of the manual are true."""

import json
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client import ClientSettings
from caserver.common.text.setting import Setting, keys_of
from caserver.errors import InvalidConfig
from caserver.host.signer import settings as signer
from caserver.host.workload import settings as workload
from caserver.host.workload.known_keys import AGENT_SETTINGS, SERVICE_SETTINGS
from caserver.server.config import known_keys as server
from caserver.server.config.agent_config import AgentConfig
from caserver.server.providers.known_keys import VAULT_SETTINGS
from caserver.server.providers.vault.settings import FIELDS


def spelled_out(settings: tuple[Setting, ...]) -> dict[str, object]:
    """Return the defaults as a user would write them."""
    given = {each.key: each.default for each in settings if each.default is not None}
    return {key: f"{value}s" if isinstance(value, float) else value for key, value in given.items()}


def known_keys(error: pytest.ExceptionInfo[InvalidConfig]) -> list[set[str]]:
    return [set(each.split(", ")) for each in re.findall("known keys are (.*)", error.value.detail)]


def test_the_declared_defaults_of_a_server_change_nothing() -> None:
    device = {f"connect.pkcs11.{key}": "/etc/caserver/unused" for key in ("module", "token", "pin_file")}
    base = {"data_dir": "/nowhere", "snapshot.dir": "/backups", **device}
    defaults = spelled_out(server.SETTINGS)

    def load(flags: dict[str, object]) -> AgentConfig:
        return AgentConfig.load([], flags=flags, environ={}, hostname="ca1")

    with_defaults = replace(load({**defaults, **base, "tls.auto": True}), names_datacenter=False)
    assert with_defaults == load({**base, "tls.auto": True})
    assert load({**base, "tls.auto": defaults["tls.auto"]}) == load(base)


def test_the_declared_defaults_of_the_workload_agent_change_nothing() -> None:
    def read(top: dict[str, object], block: dict[str, object]) -> workload.Settings:
        blocks = {"web": {"directory": "/run/web", **block}}
        return workload.read_settings([], flags=top, workloads=blocks, client=ClientSettings())

    assert read(spelled_out(AGENT_SETTINGS), spelled_out(SERVICE_SETTINGS)) == read({}, {})


def read_signer(directory: Path, values: dict[str, object]) -> signer.Settings:
    (directory / "signer.json").write_text(json.dumps({"servers": ["ca1:8501"], **values}))
    return signer.read_settings([str(directory)], {"KUBERNETES_SERVICE_HOST": "api"})


def test_the_declared_defaults_of_the_signer_change_nothing(tmp_path: Path) -> None:
    assert read_signer(tmp_path, spelled_out(signer.SETTINGS)) == read_signer(tmp_path, {})


def test_the_workload_agent_reads_exactly_the_declared_keys() -> None:
    with pytest.raises(InvalidConfig) as error:
        workload.read_settings([], flags={"1": 1}, workloads={"web": {"1": 1}}, client=ClientSettings())

    assert known_keys(error) == [set(keys_of(SERVICE_SETTINGS)), set(keys_of(AGENT_SETTINGS))]


def test_the_signer_reads_exactly_the_declared_keys(tmp_path: Path) -> None:
    read_only_to_refuse = ("join", "join_file", "state_dir")
    with pytest.raises(InvalidConfig) as error:
        read_signer(tmp_path, {"1": 1})

    assert known_keys(error) == [{*keys_of(signer.SETTINGS), *read_only_to_refuse}]


def test_every_declared_key_of_vault_has_a_field() -> None:
    assert keys_of(VAULT_SETTINGS) == tuple(FIELDS)
