"""The record of edits is bounded, and says from when on it is complete."""

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.stored.commands import RaiseLevel, SetDenied
from caserver.server.state.stored.edits import EDITS_MAX, Edits
from tests.testkit.builders.states import NOW, applied, initialized


def test_the_record_begins_with_its_level():
    before = applied(replace(initialized(), raised_to=3, edits=UNSET), SetDenied("a", NOW, "web", True))

    after = applied(before, RaiseLevel(NOW + 1, 4), SetDenied("b", NOW + 2, "db", True))

    assert (before.edits, after.edits) == (UNSET, Edits(NOW + 1, Map({"denial/db": NOW + 2})))


def test_a_flood_of_edits_makes_the_past_unknown():
    full = Map({f"token/{number}": NOW + number for number in range(EDITS_MAX)})
    state = replace(initialized(), raised_to=4, edits=Edits(0, full))

    edits = applied(state, SetDenied("a", NOW + EDITS_MAX, "web", True)).edits

    assert (len(edits.latest), edits.latest["denial/web"]) == (EDITS_MAX // 2, NOW + EDITS_MAX)
    assert max(at for name, at in full.items() if name not in edits.latest) == edits.complete_after
