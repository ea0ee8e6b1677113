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
