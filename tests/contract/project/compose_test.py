"""The Compose file and its commands in the manual work with Docker and with Podman."""

import re
from pathlib import Path

import yaml

from tests.testkit.manual import section

SERVICES = yaml.safe_load((Path(__file__).resolve().parents[3] / "deploy/compose.yaml").read_text())["services"]


def test_a_rollout_replaces_each_container_with_settings_and_only_one_at_a_time():
    # Compose does not look at the content of a configuration file.
    rollout = section("reference/container-changes.md#upgrade")

    replaced = re.findall(r"docker compose up .*--force-recreate (.+?)(?: &&)?$", rollout, re.MULTILINE)

    assert replaced == [name for name, each in SERVICES.items() if "configs" in each]


def test_no_health_check_has_an_argument_that_podman_would_split():
    checks = [each["healthcheck"]["test"] for each in SERVICES.values() if "test" in each.get("healthcheck", {})]

    assert checks
    assert [each for each in checks if each[0] == "CMD" and " " in "".join(each)] == []


def test_no_container_keeps_podman_from_replacing_another_one():
    shared = {"network_mode", "pid", "ipc", "volumes_from"}

    assert [name for name, each in SERVICES.items() if shared & each.keys()] == []
