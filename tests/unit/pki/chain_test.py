"""Checks of signed leaves, and the choice of the cross-signed certificates that a leaf carries."""

from __future__ import annotations

import itertools
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from cryptography.x509.verification import PolicyBuilder, Store
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from caserver.common.key_types import PrivateKey
from caserver.errors import ProviderRefused
from caserver.pki import certificates, keys
from caserver.pki.certificates import (
    ROOT_KEY_USAGE,
    LeafTemplate,
    leaf_builder,
    load_certificate,
    make_root,
    sign_certificate,
    to_pem,
)
from caserver.pki.chain import (
    CROSS_SIGNED_MAX,
    beyond_reach,
    check_external_leaf,
    check_leaf,
    intermediates_for,
    unexpired,
)
from caserver.pki.keys import public_key_der
from caserver.pki.leaf_der import LeafSigner
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import NOW, crossed, root, special_root
from tests.testkit.judges.paths import verify_chain
from tests.testkit.keys import private_key

R0, R1, R2 = root("ec-256"), root("rsa-2048"), root("ec-384")
X1_BY_0 = crossed(R1, old=R0, old_key="ec-256")
X2_BY_1 = crossed(R2, old=R1, old_key="rsa-2048")
LEAF_0, LEAF_1, LEAF_2 = mesh.leaf(R0, "ec-256"), mesh.leaf(R1, "rsa-2048"), mesh.leaf(R2, "ec-384")


# --- the profile ---


def chain_with(new_root, link, previous, at):
    """Return the certificates that leaves carry after the new root was cross-signed as ``link``."""
    return intermediates_for(new_root, [(new_root, [link] if link else []), *previous], at)


def test_the_verifier_of_cryptography_accepts_a_leaf_without_a_subject():
    """The verifier of ``cryptography`` rejects a leaf whose SAN is not critical."""
    anchors = Store([load_certificate(R0)])
    verifier = PolicyBuilder().store(anchors).time(NOW).build_client_verifier()

    verified = verifier.verify(load_certificate(LEAF_1), [load_certificate(X1_BY_0)])

    assert verified.subjects == [x509.UniformResourceIdentifier(mesh.order().spiffe_uri)]


def test_leaves_of_a_root_without_key_identifier_have_no_authority_key_identifier():
    bare = special_root()

    assert certificates.issuer_key_identifier(certificates.load_certificate(bare)) is None
    for key_name in ("ec-256-b", "ec-384"):
        template = mesh.order(key_name=key_name)
        check_leaf(mesh.leaf(bare, "ec-256", template), template, bare)


# --- intermediates_for ---


def test_the_first_rotation_carries_its_cross_signed_certificate():
    assert chain_with(R1, X1_BY_0, ((R0, ()),), NOW) == (X1_BY_0,)


def test_two_rotations_keep_both_cross_signed_certificates():
    """Consul keeps one, so proxies that trust only the oldest root reject new leaves."""
    hops = chain_with(R2, X2_BY_1, ((R0, ()), (R1, (X1_BY_0,))), NOW)

    assert hops == (X2_BY_1, X1_BY_0)
    assert verify_chain(LEAF_2, hops, [R0], NOW) is None


def test_the_path_to_a_pruned_root_is_dropped():
    assert chain_with(R2, X2_BY_1, ((R1, (X1_BY_0,)),), NOW) == (X2_BY_1,)


def test_expired_certificates_and_paths_to_expired_roots_are_dropped():
    after_a_week = NOW + timedelta(days=8)
    fresh = crossed(R2, old=R1, old_key="rsa-2048", start=after_a_week)
    dying = root("ec-521", days=2)
    to_dying = crossed(R1, old=dying, old_key="ec-521")

    assert chain_with(R2, fresh, ((R0, ()), (R1, (X1_BY_0,))), after_a_week) == (fresh,)
    assert chain_with(R2, X2_BY_1, ((dying, ()), (R1, (to_dying,))), NOW + timedelta(days=3)) == (X2_BY_1,)


def test_without_cross_signing_a_leaf_carries_no_intermediates():
    assert chain_with(R1, None, ((R0, ()),), NOW) == ()


def test_a_return_to_a_former_root_keeps_the_path_to_older_roots():
    back = crossed(R1, old=R2, old_key="ec-384", serial=6)

    hops = chain_with(R1, back, ((R0, ()), (R1, (X1_BY_0,)), (R2, (X2_BY_1, X1_BY_0))), NOW)

    assert set(hops) == {back, X1_BY_0}
    assert verify_chain(LEAF_1, hops, [R0], NOW) is None
    assert verify_chain(LEAF_1, hops, [R2], NOW) is None


def test_of_two_equal_intermediates_the_one_with_the_later_expiry_is_kept():
    longer = crossed(R1, old=R0, old_key="ec-256", days=30, serial=8)

    assert chain_with(R1, X1_BY_0, ((R0, ()), (R1, (longer,))), NOW) == (longer,)


def test_intermediates_end_with_a_newline():
    assert chain_with(R1, X1_BY_0.rstrip("\n"), ((R0, ()),), NOW) == (X1_BY_0,)


def line_of_roots(count: int) -> tuple[list[str], list[str]]:
    """Return the roots of successive rotations, and each one cross-signed by its predecessor."""
    names = [f"root {number}" for number in range(count)]
    roots = [root("ec-256", name=name) for name in names]
    hops = [crossed(new, old=old, old_key="ec-256") for old, new in itertools.pairwise(roots)]
    return roots, hops


def test_a_leaf_carries_only_the_paths_to_the_newest_roots():
    roots, hops = line_of_roots(CROSS_SIGNED_MAX + 4)
    previous = tuple((pem, tuple(reversed(hops[:number]))) for number, pem in enumerate(roots[:-1]))

    carried = chain_with(roots[-1], hops[-1], previous, NOW)

    assert carried == tuple(reversed(hops[-CROSS_SIGNED_MAX:]))
    assert beyond_reach(roots[-1], carried, hops, roots) == tuple(roots[:3])
    leaf = mesh.leaf(roots[-1], "ec-256")
    assert [verify_chain(leaf, carried, [pem], NOW) is None for pem in roots] == [False] * 3 + [True] * (
        CROSS_SIGNED_MAX + 1
    )


def test_only_roots_with_a_known_path_can_be_beyond_reach():
    assert beyond_reach(R2, (X2_BY_1,), (X2_BY_1, X1_BY_0), (R0, R1, R2, root("ec-521"))) == (R0,)
    assert beyond_reach(R2, (X2_BY_1, X1_BY_0), (X2_BY_1, X1_BY_0), (R0, R1, R2)) == ()


POOL = ("ec-256", "rsa-2048", "ec-384", "ec-521")


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(steps=st.lists(st.tuples(st.sampled_from(POOL), st.integers(0, 4)), min_size=1, max_size=6))
def test_after_any_rotations_every_current_bundle_accepts_new_leaves(steps: list[tuple[str, int]]):
    """Rotate back and forth with days in between. Every root with a valid path must accept the new leaf."""
    bundle: dict[str, tuple[str, ...]] = {"ec-224": ()}
    active, now, last_crossed = "ec-224", NOW, {}
    for number, (target, days) in enumerate(steps):
        now += timedelta(days=days)
        if target == active:
            continue
        hop = crossed(root(target), old=root(active), old_key=active, start=now, serial=number + 10)
        last_crossed[target, active] = now
        previous = tuple((root(name), hops) for name, hops in bundle.items())
        hops = chain_with(root(target), hop, previous, now)
        bundle[target], active = hops, target
        leaf = mesh.leaf(root(active), active, mesh.order(start=now))
        assert len(set(hops)) == len(hops) < len(bundle)
        for name in reachable(active, last_crossed, now):
            assert verify_chain(leaf, hops, [root(name)], now) is None


def reachable(active: str, last_crossed: dict[tuple[str, str], datetime], now: datetime) -> set[str]:
    """Return the roots that valid cross-signed certificates connect to the active root."""
    found, frontier = {active}, [active]
    while frontier:
        here = frontier.pop()
        for (subject, issuer), made in last_crossed.items():
            if subject == here and made + timedelta(days=7) >= now and issuer not in found:
                found.add(issuer)
                frontier.append(issuer)
    return found


def test_unexpired_drops_expired_certificates():
    assert unexpired((X2_BY_1, X1_BY_0), NOW) == (X2_BY_1, X1_BY_0)
    assert unexpired((X2_BY_1, X1_BY_0), NOW + timedelta(days=8)) == ()


def test_key_identifiers_distinguish_roots_with_the_same_name():
    """Two roots created by the same command have the same name."""
    one, two = root("ec-256", name="same"), root("ec-384", name="same")
    hop = crossed(two, old=one, old_key="ec-256")

    assert chain_with(two, hop, ((one, ()),), NOW) == (hop,)
    assert verify_chain(mesh.leaf(two, "ec-384"), (hop,), (one,), NOW) is None
    assert keys.subject_key_id(private_key("ec-256").public_key()) != keys.subject_key_id(
        private_key("ec-384").public_key()
    )


class TestExternalLeaf:
    """Checks of a leaf that an external provider signed."""

    NOW = 1_800_000_000
    URI = "spiffe://4a2b8c1e-7c65-4a39-a1b2-0123456789ab.consul/ns/default/dc/dc1/svc/web"

    def issuer(self, key: str = "ec-256", *, days: int = 365) -> tuple[PrivateKey, str]:
        begun = datetime.fromtimestamp(self.NOW - 1000, UTC)
        pem = make_root(
            private_key(key),
            trust_domain="4a2b8c1e-7c65-4a39-a1b2-0123456789ab.consul",
            common_name=f"signer {key}",
            serial=5,
            not_before=begun,
            not_after=begun + timedelta(days=days),
        )
        return private_key(key), pem

    def ordered(self) -> LeafTemplate:
        return LeafTemplate(
            spiffe_uri=self.URI,
            public_key=public_key_der(private_key("ec-256-b").public_key()),
            serial=0,
            not_before=self.NOW - 60,
            not_after=self.NOW + 3600,
        )

    def made(self, **changes: Any) -> LeafTemplate:
        return replace(self.ordered(), **{"serial": 77, "not_before": self.NOW - 30, **changes})

    def signed(self, template: LeafTemplate, issuer: tuple[PrivateKey, str] | None = None) -> str:
        key, pem = issuer or self.issuer()
        return LeafSigner(pem, key).sign(template)

    def refusal(self, pem: str) -> str:
        with pytest.raises(ProviderRefused) as refused:
            check_external_leaf(pem, self.ordered(), self.issuer()[1], now=self.NOW)
        return refused.value.detail

    def test_the_provider_chooses_serial_number_and_validity(self) -> None:
        pem = self.signed(self.made(not_after=self.NOW + 3000))
        leaf = check_external_leaf(pem.rstrip("\n"), self.ordered(), self.issuer()[1], now=self.NOW)

        assert (leaf.pem, leaf.serial) == (pem, 77)
        assert (leaf.not_before, leaf.not_after) == (self.NOW - 30, self.NOW + 3000)

    @pytest.mark.parametrize(
        ("changes", "error"),
        [
            ({"public_key": public_key_der(private_key("ec-384").public_key())}, "wrong public key"),
            ({"spiffe_uri": URI.replace("web", "db")}, "wrong names"),
            ({"not_after": NOW + 3601}, "expires later than allowed"),
            ({"not_before": NOW + 10}, "check the clocks"),
            ({"not_before": NOW - 3 * 3600}, "check the clocks"),
            ({"not_after": NOW - 1}, "check the clocks"),
        ],
        ids=str,
    )
    def test_another_value_is_refused(self, changes: dict[str, Any], error: str) -> None:
        assert error in self.refusal(self.signed(self.made(**changes)))

    def test_another_issuer_is_refused_even_with_the_same_name(self) -> None:
        other = self.issuer("ec-384")
        _, ours = self.issuer()
        assert "not signed by the issuer" in self.refusal(self.signed(self.made(), other))
        assert "not signed by the issuer" in self.refusal(self.signed(self.made(), (private_key("ec-256-b"), ours)))

    def test_a_leaf_that_expires_after_its_issuer_is_refused(self) -> None:
        key, short = self.issuer(days=0)
        template = self.made(not_after=self.NOW + 3600)
        with pytest.raises(ProviderRefused, match="expires after its issuer"):
            check_external_leaf(LeafSigner(short, key).sign(template), self.ordered(), short, now=self.NOW)

    @pytest.mark.parametrize(
        ("extension", "error"),
        [
            (x509.BasicConstraints(ca=True, path_length=None), "not marked CA:FALSE"),
            (ROOT_KEY_USAGE, "wrong key usage"),
            (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), "wrong extended key usage"),
            (x509.SubjectAlternativeName([x509.UniformResourceIdentifier(URI), x509.DNSName("x.y")]), "wrong names"),
            (
                x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00"),
                "unknown critical extensions",
            ),
        ],
        ids=lambda value: type(value).__name__ if not isinstance(value, str) else value,
    )
    def test_another_profile_is_refused(self, extension: x509.ExtensionType, error: str) -> None:
        key, pem = self.issuer()
        builder = leaf_builder(self.made(), load_certificate(pem))
        others = [each for each in builder._extensions if type(each.value) is not type(extension)]
        builder._extensions = [*others, x509.Extension(extension.oid, critical=True, value=extension)]

        assert error in self.refusal(to_pem(sign_certificate(builder, key, hashes.SHA256())))

    def test_the_order_of_its_names_does_not_matter(self) -> None:
        key, pem = self.issuer()
        wanted = replace(self.ordered(), dns_names=("web.a", "web.b"))
        signed = self.signed(self.made(dns_names=("web.b", "web.a")), (key, pem))

        assert check_external_leaf(signed, wanted, pem, now=self.NOW).pem == signed
        with pytest.raises(ProviderRefused, match="wrong names"):
            check_external_leaf(signed, replace(wanted, dns_names=("web.a",)), pem, now=self.NOW)

    def test_a_subject_is_refused(self) -> None:
        key, pem = self.issuer()
        builder = leaf_builder(self.made(), load_certificate(pem))
        builder._subject_name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "web")])

        assert "the subject is not empty" in self.refusal(to_pem(sign_certificate(builder, key, hashes.SHA256())))

    def test_a_name_that_is_not_critical_is_refused(self) -> None:
        key, pem = self.issuer()
        builder = leaf_builder(self.made(), load_certificate(pem))
        builder._extensions = [
            x509.Extension(each.oid, critical=False, value=each.value) for each in builder._extensions
        ]

        assert "not critical" in self.refusal(to_pem(sign_certificate(builder, key, hashes.SHA256())))

    @pytest.mark.parametrize("text", ["", "garbage", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"])
    def test_an_unreadable_certificate_is_refused(self, text: str) -> None:
        assert "no readable certificate" in self.refusal(text)
