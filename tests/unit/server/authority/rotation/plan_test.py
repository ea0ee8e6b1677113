from __future__ import annotations

from datetime import UTC, datetime

import pytest
from cryptography.x509 import DNSName, NameConstraints
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.certificates import describe
from caserver.server.authority.rotation.bridge import CrossSign, Without, bridge
from caserver.server.authority.rotation.intent import Intent
from caserver.server.authority.rotation.plan import plan_change
from caserver.server.ca_settings.configuration import CAConfiguration, seal
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.private_keys import OperatorKey
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.operations.ca import Effect, Plan
from caserver.server.providers.ports import Inspection
from caserver.server.providers.vault.settings import VaultConfiguration
from caserver.server.state.stored.model import CARoot, CAState, Configuration, Effective, Index, RootID
from caserver.server.state.stored.sealed import Sealed
from tests.testkit.builders.formats import parse_initial
from tests.testkit.builders.mesh import special_root
from tests.testkit.keys import key_pem
from tests.testkit.rigs.nodes import operator_root

NOW = 1_800_000_000
DAY = 24 * 3600
START = datetime.fromtimestamp(NOW - DAY, UTC)
A, B = (str(operator_root(key, start=START)["RootCert"]) for key in ("ec-256", "ec-384"))
GENERATED = parse_initial("consul", {})
OPERATORS = replace(GENERATED, root_cert=A, private_key=OperatorKey(Secret(key_pem("ec-256"))))
OTHERS = replace(GENERATED, root_cert=B, private_key=OperatorKey(Secret(key_pem("ec-384"))))
VAULT = replace(GENERATED, provider="vault", settings=VaultConfiguration("root", "inter", "https://v", Secret("s.t")))
NO_ROOT = Inspection(root_id=None, root_pem=None)


def found(pem: str) -> Inspection:
    return Inspection(root_id=RootID(describe(pem).id), root_pem=pem)


def ending(at: int) -> str:
    return str(operator_root("ec-256", start=datetime.fromtimestamp(at - 2000 * DAY, UTC), days=2000)["RootCert"])


def root(pem: str = A) -> CARoot:
    facts = describe(pem)
    return CARoot(
        id=RootID(facts.id),
        name="Consul CA Root Cert",
        pem=pem,
        serial=1,
        not_before=facts.not_before,
        not_after=facts.not_after,
        key_type=facts.key_type,
        key_bits=facts.key_bits,
        signing_key_id=facts.signing_key_id,
        provider="consul",
        intermediates=(),
        sealed_key=None,
        active=True,
        leaf_ttl_max=3 * DAY,
    )


def state(*roots: CARoot, stored: CAConfiguration = GENERATED) -> CAState:
    sealed = seal(stored, ConfigurationSeals(Keyring([b"k" * 32])), b"n" * 12)
    return CAState(cluster_id="id", ca_epoch=4, configuration=Configuration(sealed, Index(2), Index(7)), roots=roots)


def plan(
    wanted: CAConfiguration,
    stored: CAConfiguration,
    inspection: Inspection = NO_ROOT,
    *,
    active: CARoot | None = None,
    at_least: Effect = Effect.NOTHING,
) -> Plan:
    current = state(active or root(), stored=stored)
    return plan_change(current, Intent(wanted, at_least), stored=stored, inspection=inspection, now=NOW).plan


def way(wanted, *roots):
    return bridge(state(*roots), NO_ROOT.lineage(wanted), wanted, NOW, distrusts=RootID(""))


def with_effective(configuration: CAConfiguration, **changes: object) -> CAConfiguration:
    return replace(configuration, effective=replace(configuration.effective, **changes))


def test_the_plan_has_the_indexes_it_was_decided_on() -> None:
    planned = plan_change(state(root()), Intent(OTHERS), stored=GENERATED, inspection=found(B), now=NOW)
    assert (planned.expect_index, planned.expect_epoch, planned.plan.modify_index) == (7, 4, 7)


def test_an_equal_configuration_has_no_effect() -> None:
    assert plan(GENERATED, GENERATED) == Plan(Effect.NOTHING, 7)


@pytest.mark.parametrize(
    "changes", [{"leaf_ttl": 3600}, {"csr_max_per_second": 1.0}, {"rotation_period": 9 * 3600}], ids=str
)
def test_settings_without_effect_on_the_root_are_stored(changes: dict[str, object]) -> None:
    assert plan(with_effective(GENERATED, **changes), GENERATED).effect is Effect.STORE
    assert plan(with_effective(OPERATORS, **changes), OPERATORS, found(A)).effect is Effect.STORE


def test_white_space_in_a_key_is_ignored() -> None:
    stored = replace(OPERATORS, root_cert=None)
    wanted = replace(stored, private_key=OperatorKey(Secret(key_pem("ec-256").replace("\n", "\r\n"))))
    assert plan(with_effective(wanted, leaf_ttl=3600), stored).effect is Effect.STORE


@pytest.mark.parametrize(
    ("wanted", "stored", "inspection", "reason"),
    [
        (OPERATORS, GENERATED, found(B), "RootCert is another root"),
        (with_effective(GENERATED, private_key_bits=384), GENERATED, NO_ROOT, "from ec 256 to ec 384"),
        (with_effective(GENERATED, private_key_type="rsa", private_key_bits=2048), GENERATED, NO_ROOT, "rsa 2048"),
        (replace(OTHERS, root_cert=None), GENERATED, NO_ROOT, "PrivateKey is another key"),
        (replace(OTHERS, root_cert=None), replace(OPERATORS, root_cert=None), NO_ROOT, "PrivateKey is another key"),
        (VAULT, GENERATED, found(B), "the provider changes from consul to vault"),
        (replace(VAULT, settings=VaultConfiguration("next", "inter")), VAULT, found(B), "RootPKIPath"),
    ],
)
def test_a_configuration_for_another_root_is_a_rotation(
    wanted: CAConfiguration, stored: CAConfiguration, inspection: Inspection, reason: str
) -> None:
    planned = plan(wanted, stored, inspection)
    assert planned.effect is Effect.ROTATE
    assert reason in planned.reason
    assert isinstance(way(wanted, root()), CrossSign)


def test_the_root_of_vault_stays_while_its_path_does() -> None:
    assert plan(VAULT, VAULT, found(B)).effect is Effect.NOTHING
    assert plan(VAULT, VAULT, found(B), at_least=Effect.ROTATE).effect is Effect.ROTATE
    with pytest.raises(InvalidConfig, match="set another RootPKIPath"):
        plan(VAULT, VAULT, found(A), at_least=Effect.ROTATE)


def test_another_key_type_is_refused_for_the_operators_root() -> None:
    with pytest.raises(InvalidConfig, match="ec 384 does not fit your own root, whose key is ec 256"):
        plan(with_effective(OPERATORS, private_key_bits=384), OPERATORS, found(A))
    assert plan(with_effective(OTHERS, private_key_bits=521), OPERATORS, found(B)).effect is Effect.ROTATE


def test_the_first_root_is_a_rotation_without_warnings() -> None:
    planned = plan_change(state(), Intent(GENERATED), stored=GENERATED, inspection=NO_ROOT, now=NOW).plan
    assert (planned.effect, planned.warnings) == (Effect.ROTATE, ())
    assert planned.rotation is not None
    assert (planned.rotation.from_root_id, planned.rotation.chain_certificates) == ("", 1)


def test_a_warning_says_that_the_operators_root_is_replaced() -> None:
    planned = plan(GENERATED, OPERATORS, at_least=Effect.ROTATE)
    assert any("generated root" in warning for warning in planned.warnings)


def test_force_without_cross_signing_skips_it_with_a_warning() -> None:
    wanted = replace(OTHERS, force_without_cross_signing=True)
    planned = plan(wanted, GENERATED, found(B))
    assert isinstance(way(wanted, root()), Without)
    assert any("without cross-signing" in warning for warning in planned.warnings)


def test_an_expired_root_does_not_cross_sign() -> None:
    expired = root(ending(NOW - 1))
    assert isinstance(way(OTHERS, expired), Without)
    assert any("expired" in warning for warning in plan(OTHERS, GENERATED, found(B), active=expired).warnings)


def test_settings_without_effect_are_named() -> None:
    planned = plan(with_effective(GENERATED, root_ttl=9 * DAY, rotation_period=DAY, leaf_ttl=DAY), GENERATED)
    assert planned.effects == (
        "Leaves live 24h from their next renewal on.",
        "RootCertTTL applies to the next generated root.",
        "RotationPeriod has no effect without AutoRotate.",
    )


NAMES: dict[str, object] = {"leaf_domains": ("mesh", "service.consul")}


def test_other_dns_names_reissue_all_leaves() -> None:
    planned = plan(with_effective(GENERATED, **NAMES), GENERATED)
    assert (planned.effect, planned.steps) == (
        Effect.STORE,
        ("Store the settings.", "Reissue all leaves within 30 s."),
    )
    assert planned.effects == ("Leaves get the DNS names {service}.mesh, {service}.service.consul within 30 s.",)
    assert plan(GENERATED, with_effective(GENERATED, **NAMES)).effects == ("Leaves lose their DNS names within 30 s.",)
    assert plan(with_effective(VAULT, **NAMES), VAULT, found(A)).effect is Effect.RENEW


def test_dns_names_that_a_listed_root_excludes_are_refused() -> None:
    limited = special_root(limits=(NameConstraints([DNSName("consul")], None), True))
    allowed = with_effective(OPERATORS, leaf_domains=("service.consul",))
    with pytest.raises(InvalidConfig) as refused:
        plan(with_effective(OPERATORS, **NAMES), OPERATORS, found(limited), active=root(limited))
    assert refused.value.detail.startswith(
        f"LeafDNSNames: the Name Constraints of the root {describe(limited).id} exclude {{service}}.mesh; "
    )
    assert plan(allowed, OPERATORS, found(limited), active=root(limited)).effect is Effect.STORE
    with pytest.raises(InvalidConfig, match="exclude"):
        plan(with_effective(OTHERS, **NAMES), OPERATORS, found(B), active=root(limited))


@pytest.mark.parametrize(
    ("stored", "text"),
    [
        (GENERATED, "The root is replaced automatically every 2160h."),
        (OPERATORS, "AutoRotate has no effect: only a root that caserver generated and keeps itself is replaced."),
    ],
)
def test_auto_rotate_replaces_only_generated_roots(stored: CAConfiguration, text: str) -> None:
    assert plan(with_effective(stored, auto_rotate=True), stored, found(A)).effects == (text,)


@pytest.mark.parametrize(
    ("age", "text"), [(10 * DAY, "next at 2027-04-05T08:00:00Z."), (90 * DAY, "and now because it is older.")]
)
def test_the_plan_says_when_auto_rotate_begins(age: int, text: str) -> None:
    active = replace(root(), sealed_key=Sealed(b"key"), activated_at=NOW - age)
    (effect,) = plan(with_effective(GENERATED, auto_rotate=True), GENERATED, active=active).effects
    assert effect == f"The root is replaced automatically every 2160h, {text}"


def test_the_plan_has_the_warnings_and_permissions_of_the_provider() -> None:
    inspection = Inspection(root_id=None, root_pem=None, warnings=("the token expires",), needs=('path "x" {}',))
    planned = plan(with_effective(GENERATED, private_key_bits=384), GENERATED, inspection)
    assert (planned.warnings, planned.permissions) == (("the token expires",), ('path "x" {}',))


@pytest.mark.parametrize(
    ("leaf_ttl", "former_leaf_ttl", "old_ends_in", "expected"),
    [
        (DAY, DAY, 1000 * DAY, 10 * DAY),
        (10 * DAY, DAY, 1000 * DAY, 30 * DAY),
        (DAY, 10 * DAY, 1000 * DAY, 30 * DAY),
        (10 * DAY, DAY, 15 * DAY, 15 * DAY),
        (DAY, DAY, DAY, DAY),
    ],
)
def test_lifetime_of_a_cross_signed_certificate(
    leaf_ttl: int, former_leaf_ttl: int, old_ends_in: int, expected: int
) -> None:
    wanted, old = replace(GENERATED, effective=Effective(leaf_ttl=leaf_ttl)), root(ending(NOW + old_ends_in))
    former = replace(root(B), active=False, leaf_ttl_max=former_leaf_ttl)
    assert way(wanted, old, former).until == NOW + expected


def test_a_plan_does_not_show_whole_certificates() -> None:
    (change,) = plan(replace(VAULT, settings=replace(VAULT.settings, ca_cert=A)), VAULT, found(A)).changes
    assert (change.key, change.wanted) == ("CACert", "a certificate")


def test_a_plan_does_not_show_the_private_key() -> None:
    planned = plan_change(state(root()), Intent(OTHERS), stored=GENERATED, inspection=found(B), now=NOW)
    assert key_pem("ec-384").splitlines()[1] not in repr(planned)
