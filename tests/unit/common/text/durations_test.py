"""Every place takes the durations that our commands print, and passes on only the form that Go reads."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from caserver.cli import main
from caserver.cli.printers.output import left
from caserver.common.text.fields import go_duration, go_spelling
from caserver.errors import InvalidRequest
from caserver.server.api.documents.acl import decode_token
from caserver.server.api.documents.ca import DURATION, writable
from caserver.server.api.options import parse
from caserver.server.ca_settings.config_reader import SHARED_SETTINGS
from caserver.server.ca_settings.configuration import parse_initial, parse_update
from caserver.server.providers.registry import config_formats
from tests.testkit.doubles.scripted import scripted_server

HOURS = {setting.key: int(setting.default) // 3600 for setting in SHARED_SETTINGS if isinstance(setting.default, float)}
IN_DAYS = {key: f"{hours // 24}d" for key, hours in HOURS.items()}
IN_HOURS = {key: f"{hours}h" for key, hours in HOURS.items()}


@pytest.mark.parametrize("seconds", [5, 61, 3660, 71 * 3600, 400 * 86400])
def test_a_printed_duration_can_be_typed(seconds):
    now = datetime(2030, 1, 1, tzinfo=UTC)
    printed = left((now + timedelta(seconds=seconds)).isoformat(), now)

    assert go_duration(printed) == seconds
    assert re.match(DURATION, printed)


@pytest.mark.parametrize(
    ("given", "sent"),
    [("1d", "24h"), ("-1.5d", "-36h"), ("10y", "87600h"), ("1d10m", "24h10m0s"), ("1m 5s", "1m5s"), ("0d", "0s")],
)
def test_our_additions_are_sent_as_go_reads_them(given, sent):
    assert go_spelling(given) == sent


@pytest.mark.parametrize("given", ["90m", "0", "", "1day", "1d ", "1 d", "300y"])
def test_other_texts_stay(given):
    assert go_spelling(given) == given


@pytest.mark.parametrize("given", ["1d ", " 1d", "1d .5h", "1d  1h"])
def test_the_schema_allows_no_space_that_the_servers_refuse(given):
    with pytest.raises(ValueError, match="time: "):
        go_duration(given)
    assert not re.match(DURATION, given)


def test_the_configuration_is_stored_and_forwarded_in_hours():
    formats = config_formats({}, None)
    body = json.dumps({"Provider": "consul", "Config": IN_DAYS})

    assert parse_update(body, formats, stored=None).configuration.given == IN_HOURS
    assert parse_initial(None, {"leaf_cert_ttl": "2d"}, formats).given["LeafCertTTL"] == "48h"
    assert json.loads(writable(body))["Config"] == IN_HOURS


def test_commands_send_the_configuration_in_hours(tmp_path):
    file = tmp_path / "ca.json"
    file.write_text(json.dumps({"Provider": "consul", "Config": IN_DAYS}))
    settings = [f"{key}={days}" for key, days in IN_DAYS.items()]
    for words in (["config", "set", *settings], ["connect", "ca", "set-config", f"-config-file={file}"]):
        with scripted_server() as server:
            server.answers("{}")
            assert main([*words, f"-http-addr={server.address}"], {}) == 0
            assert json.loads(server.asked[-1].body)["Config"] == IN_HOURS


def test_bodies_and_queries_take_days():
    assert decode_token('{"ExpirationTTL": "1d"}').lifetime == 86400
    assert parse("max_stale=1d", {}, None).max_stale == 86400


def test_a_wrong_duration_in_a_body_names_field_value_and_remedy():
    with pytest.raises(InvalidRequest, match='ExpirationTTL: "1w" is not valid; use a duration'):
        decode_token('{"ExpirationTTL": "1w"}')
