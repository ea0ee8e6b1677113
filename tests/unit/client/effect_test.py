from __future__ import annotations

from ssl import PEM_cert_to_DER_cert as der

import pytest
from msgspec.structs import replace

from caserver.client.effect import ONLY_WRITTEN, Doubt, History, Proof, Strength, Use, effect_of, service_report
from caserver.client.leaf import TrustBundle
from caserver.pki.effect_report import Obstacle, tag_of_root
from tests.testkit.builders import mesh
from tests.testkit.doubles.identities import Host

OLD, NEW = mesh.root("ec-256"), mesh.root("ec-384")
CROSSED = mesh.crossed(NEW, old=OLD, old_key="ec-256")
LEAF = mesh.leaf(NEW, "ec-384")


def tags(*roots):
    return tuple(tag_of_root(der(each)) for each in roots)


def add(history, chain, *roots):
    leaf = replace(Host("web").identities.leaves["web"], chain=tuple(map(der, chain)))
    history.add(leaf, TrustBundle(mesh.TRUST_DOMAIN, tuple(map(der, roots))))
    return history.chain, history.roots


def path(history):
    return history.oldest([history.chain], [history.roots])[1]


def test_a_path_grows_with_a_late_root_and_keeps_a_withdrawn_one():
    history, paths = History(), []
    for roots in ([OLD], [OLD, NEW], [NEW]):
        add(history, [LEAF, CROSSED], *roots)
        paths.append(path(history))
    assert paths == [tags(OLD), tags(NEW, OLD), tags(NEW, OLD)]


def test_an_intermediate_leads_to_its_root():
    add(history := History(), [LEAF, CROSSED], OLD)
    assert path(history) == tags(OLD)


def test_a_listed_certificate_below_another_root_is_a_root():
    add(history := History(), [LEAF], CROSSED)
    assert path(history) == tags(CROSSED)


def test_all_roots_with_one_key_and_name_have_signed():
    add(history := History(), [LEAF], CROSSED, NEW)
    assert path(history) == tags(NEW, CROSSED)


def test_the_oldest_in_use_is_named_however_many_follow():
    history = History()
    chain, roots = add(history, [mesh.leaf(OLD, "ec-256")], OLD)
    for hours in range(1, 10):
        newest = add(history, [mesh.leaf(NEW, "ec-384", mesh.order(hours=hours))], OLD, NEW)
        assert history.oldest([newest[0], chain], [roots, newest[1]]) == (tags(OLD), tags(OLD))
    assert history.oldest([newest[0], None], [newest[1], frozenset({b"other"})]) == ((), ())


def test_roots_that_return_are_the_newest():
    history = History()
    chain, first = add(history, [LEAF], NEW)
    _, second = add(history, [LEAF], NEW, OLD)
    add(history, [LEAF], NEW)
    assert history.oldest([chain], [first, second])[0] == tuple(sorted(tags(OLD, NEW)))


VERIFIED, CLOSED = Proof(Strength.VERIFIED), Proof(Strength.WRITTEN, Doubt.PORT_CLOSED)


@pytest.mark.parametrize(
    ("other", "sent"),
    [
        (Use(proof=VERIFIED), {"confirmed", "verified"}),
        (Use(proof=Proof(Strength.VERIFIED, Doubt.UNCHECKED)), {"confirmed", "verified", "unchecked"}),
        (Use(proof=Proof(Strength.DELIVERED)), {"confirmed"}),
        (Use(proof=ONLY_WRITTEN), {"unchecked"}),
        (Use(proof=CLOSED), {"unchecked", "port_closed"}),
        (Use(proof=Proof(Strength.WRITTEN, Doubt.OTHER_PROTOCOL)), {"unchecked", "other_protocol"}),
        (Use(proof=CLOSED, obstacle=Obstacle.COMMAND_FAILED), {"unchecked"}),
        (Use(proof=VERIFIED, obstacle=Obstacle.COMMAND_FAILED), {"confirmed"}),
        (Use(proof=VERIFIED, bundles=(None,)), {"confirmed"}),
    ],
)
def test_the_weakest_consumer_decides_the_released_booleans(other, sent):
    history, identities = History(), Host("web").identities
    history.add(identities.leaves["web"], identities.bundle)
    verified = Use((history.chain,), (history.roots,), proof=VERIFIED)

    report = service_report("web", effect_of([verified, other], history), 0)

    names = "confirmed", "verified", "unchecked", "port_closed", "other_protocol"
    assert {name for name in names if getattr(report, name)} == sent
