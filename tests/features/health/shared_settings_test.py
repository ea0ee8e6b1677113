"""The advice for servers that differ in a setting."""

from types import SimpleNamespace

import pytest

from caserver.health.facts import Condition, SharedValue
from caserver.health.shared_settings import setting_faults
from tests.testkit.operator.reading import Advice


def condition(server, key, value):
    return Condition(server, False, (), "", True, True, shared=(SharedValue(key, value, "harm"),))


@pytest.mark.parametrize(("key", "setting"), [("ports.https", "servers"), ("tls.auto", "ca_file")])
def test_a_value_that_hosts_keep_is_spread_only_after_they_have_it(key, setting):
    conditions = [condition("ca1", key, "old"), condition("ca2", key, "old"), condition("ca3", key, "new")]

    (fault,) = setting_faults(SimpleNamespace(conditions=conditions, servers=None))

    undo, spread = Advice("", str(fault.remedy)).ways
    assert (undo.condition, "former value" in undo.text) == ("", True)
    assert spread.condition == "only if the change is intended"
    assert "reload the agents" in spread.steps[0].text
    assert setting in spread.steps[0].text
    assert "new value" in spread.steps[-1].text


@pytest.mark.parametrize(("odd", "is_named"), [("ca3", False), ("ca2", True)])
def test_a_wrong_address_hides_only_the_listeners_of_that_server(odd, is_named):
    conditions = [
        condition(name, "addresses.https", "another" if name == odd else "own")._replace(
            hosts_of_servers=(("ca3", "10.0.0.9" if name == "ca3" else "10.0.0.3"),)
        )
        for name in ("ca1", "ca2", "ca3")
    ]

    address, *others = setting_faults(SimpleNamespace(conditions=conditions, servers=None))

    assert "for ca3 (10.0.0.3 on ca1, ca2; 10.0.0.9 on ca3)" in address.reason
    assert bool(others) == is_named
    without_https = [each._replace(serves_https=False, shared=()) for each in conditions]
    assert setting_faults(SimpleNamespace(conditions=without_https, servers=None)) == []
