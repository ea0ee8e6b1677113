"""The difference between two configurations, as operators read it."""

from __future__ import annotations

import json

from caserver.common.text.fields import short_duration
from caserver.server.ca_settings.comparison import SettingChange, changes
from caserver.server.ca_settings.configuration import CAConfiguration
from tests.testkit.builders.formats import parse_update

VAULT: dict[str, object] = {
    "Address": "https://v:8200",
    "Token": "s.one",
    "RootPKIPath": "root",
    "IntermediatePKIPath": "inter",
}


def configuration(config: dict[str, object], provider: str = "consul") -> CAConfiguration:
    return parse_update(json.dumps({"Provider": provider, "Config": config}), stored=None).configuration


def test_only_different_values_are_changes() -> None:
    one = configuration({"LeafCertTTL": "24h", "CSRMaxPerSecond": 10})
    assert changes(one, configuration({"leaf_cert_ttl": "1440m", "CSRMaxPerSecond": "10"})) == ()
    assert changes(one, configuration({"LeafCertTTL": "36h30m"})) == (
        SettingChange("LeafCertTTL", "24h", "36h30m"),
        SettingChange("CSRMaxPerSecond", "10", "50", omitted=True),
    )


def test_a_change_of_the_provider_lists_its_settings_but_no_secret() -> None:
    assert changes(configuration({}), configuration(VAULT, "vault")) == (
        SettingChange("Provider", "consul", "vault"),
        SettingChange("Address", "", "https://v:8200"),
        SettingChange("RootPKIPath", "", "root"),
        SettingChange("IntermediatePKIPath", "", "inter"),
        SettingChange("Token", "", "<redacted>"),
    )
    other = configuration({**VAULT, "Token": "s.two"}, "vault")
    assert changes(configuration(VAULT, "vault"), other) == (SettingChange("Token", "<redacted>", "<redacted>"),)


def test_durations_have_no_zeros_at_the_end() -> None:
    assert [short_duration(seconds) for seconds in (259200, 5400, 90, 3605, 0)] == [
        "72h",
        "1h30m",
        "1m30s",
        "1h0m5s",
        "0s",
    ]
