"""Contract of all providers: the built-in one, PKCS#11 with three real modules, and Vault with real servers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from functools import cache
from ipaddress import ip_address
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography import x509
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers, SystemClock, SystemEntropy
from caserver.errors import CaserverError
from caserver.pki.certificates import LEAF_KEY_USAGE, describe, extension, uri_sans
from caserver.pki.chain import check_external_leaf
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.pkcs11.device import Module
from caserver.server.providers.pkcs11.factory import Pkcs11Factory
from caserver.server.providers.ports import Backend, Prepared, Provider, SignedLeaf
from caserver.server.state.machine.device_keys import new_key_name
from caserver.server.state.stored.model import CARoot
from tests.testkit.api.granting import kubernetes_names
from tests.testkit.builders.formats import parse_initial
from tests.testkit.judges.paths import verify_chain
from tests.testkit.programs import openssl, tokens
from tests.testkit.programs.softhsm import Token
from tests.testkit.programs.vault import VaultLab, listed, now, order
from tests.testkit.programs.vault_programs import IN_A_CLUSTER
from tests.testkit.rigs.nodes import CLUSTER_ID, TRUST_DOMAIN

KINDS = ("consul", "pkcs11", "vault")
OTHER_MODULES = ("pkcs11 tpm2", "pkcs11 opencryptoki")  # "pkcs11" alone is SoftHSM


def programs(*kinds: str) -> tuple[str, ...]:
    return ("openbao", "hashicorp") if "vault" in kinds else ("openbao",)


def case(*values: str):
    """Mark a case that needs a further program. The repetitions with a second program of the same kind run daily."""
    if {"hashicorp", *OTHER_MODULES} & {*values}:
        return pytest.param(*values, marks=pytest.mark.story)
    return pytest.param(*values, marks=[pytest.mark.program] if "pkcs11" in values else [])


def in_a_cluster(*kinds: str) -> list:
    return [pytest.param(*kinds, entry, marks=pytest.mark.slow) for entry in IN_A_CLUSTER]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "subject" in metafunc.fixturenames:
        others = () if "_names_" in metafunc.function.__name__ else OTHER_MODULES  # a module sees no names
        cases = [case(kind, each) for kind in (*KINDS, *others) for each in programs(kind)]
        cases += in_a_cluster("vault")
        metafunc.parametrize(("subject", "vault_server"), cases, indirect=True)


class Subject:
    """The provider under test."""

    def __init__(self, kind: str, vault: VaultLab, module: Callable[[], Module]) -> None:
        self.kind = kind
        self._vault = vault
        parts = {"clock": SystemClock(), "entropy": SystemEntropy(), "workers": InlineWorkers()}
        self._factory = Pkcs11Factory(module(), **parts) if kind == "pkcs11" else BuiltinFactory(**parts)

    @property
    def serial(self) -> int:
        """Serial number of an order; 0 if the provider chooses it."""
        return 0 if self.kind == "vault" else 77

    def configuration(self, key_type: str = "ec", key_bits: int = 256) -> CAConfiguration:
        plain = parse_initial("consul", {"private_key_type": key_type, "private_key_bits": key_bits})
        if self.kind == "pkcs11":  # the leader names the key when it announces the change
            name = new_key_name(self.kind, CLUSTER_ID, SystemEntropy().bytes(8))
            return replace(parse_initial(self.kind, {}), effective=plain.effective, key_name=name)
        return plain if self.kind == "consul" else self._vault.configuration(effective=plain.effective)

    def provider(self, configuration: CAConfiguration, prepared: Prepared | None = None) -> Provider:
        """Return a provider for a new configuration, or for prepared certificates."""
        root: CARoot | None = None if prepared is None else listed(prepared, provider=self.kind)
        if self.kind == "vault":
            return self._vault.provider(configuration, root)
        key = None if prepared is None else prepared.signing_key
        if root is not None and configuration.key_name:
            root = replace(root, key_name=configuration.key_name)
        return self._factory.build(
            configuration, trust_domain=TRUST_DOMAIN, cluster_id=CLUSTER_ID, root=root, signing_key=key
        )

    async def clean_up(self, configuration: CAConfiguration, *epochs: int, keep: Backend) -> None:
        if self.kind == "vault":
            await self._vault.clean_up(configuration, *epochs, keep=keep)


@pytest.fixture(scope="module")
def devices(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Token]]:
    """Start each token once, like the Vault server. Each test has its own keys and its own processes."""
    with ExitStack() as stack:
        yield cache(lambda name: stack.enter_context(tokens.started(name, tmp_path_factory.mktemp(name) / "token")))


@pytest_asyncio.fixture
async def subjects(
    vault: VaultLab, devices: Callable[[str], Token], tmp_path: Path
) -> AsyncIterator[Callable[[str], Subject]]:
    async with AsyncExitStack() as stack:

        @cache
        def module(name: str) -> Module:
            processes = devices(name).access(tmp_path.name).processes()
            stack.push_async_callback(processes.close)
            return processes

        def subject(name: str) -> Subject:
            kind, _, token = name.partition(" ")
            return Subject(kind, vault, lambda: module(token or "softhsm"))

        yield subject


@pytest.fixture
def subject(request: pytest.FixtureRequest, subjects: Callable[[str], Subject]) -> Subject:
    return subjects(request.param)


async def test_inspect_creates_nothing(subject: Subject) -> None:
    configuration = subject.configuration()
    for _ in range(2):
        assert (await subject.provider(configuration).inspect()).root_id is None


async def test_prepare_creates_a_root_for_the_trust_domain(subject: Subject) -> None:
    prepared = await subject.provider(subject.configuration()).prepare(now=now(), epoch=1)
    facts = describe(prepared.root_pem)
    assert facts.is_ca
    assert facts.uri_sans == (f"spiffe://{TRUST_DOMAIN}",)
    assert (facts.key_type, facts.key_bits) == ("ec", 256)
    assert facts.not_before <= now().timestamp() - 200
    assert 87599 * 3600 <= facts.not_after - facts.not_before <= 87601 * 3600


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(("key_type", "key_bits"), [("ec", 384), ("rsa", 2048)])
async def test_the_key_type_is_configurable(subject: Subject, key_type: str, key_bits: int) -> None:
    prepared = await subject.provider(subject.configuration(key_type, key_bits)).prepare(now=now(), epoch=1)
    for pem in (prepared.root_pem, *prepared.intermediates):
        assert (describe(pem).key_type, describe(pem).key_bits) == (key_type, key_bits)


async def test_prepare_returns_the_same_result_for_the_same_epoch(subject: Subject) -> None:
    provider = subject.provider(subject.configuration())
    first = await provider.prepare(now=now(), epoch=1)
    again = await provider.prepare(now=now() + timedelta(hours=1), epoch=1)
    assert (again.root_pem, again.intermediates, again.backend) == (
        first.root_pem,
        first.intermediates,
        first.backend,
    )


async def test_a_new_epoch_keeps_the_root(subject: Subject) -> None:
    configuration = subject.configuration()
    first = await subject.provider(configuration).prepare(now=now(), epoch=1)
    later = await subject.provider(configuration, first).prepare(now=now(), epoch=2)
    assert later.root_pem == first.root_pem
    assert len(later.intermediates) == len(first.intermediates)
    assert not set(later.intermediates) & set(first.intermediates)


async def test_leaves_match_their_orders_and_verify(subject: Subject, tmp_path: Path) -> None:
    provider = subject.provider(subject.configuration())
    prepared = await provider.prepare(now=now(), epoch=1)
    ordered = order(serial=subject.serial)
    (signed,) = await provider.sign_leaves([ordered])
    assert isinstance(signed, SignedLeaf)
    leaf = x509.load_pem_x509_certificate(signed.pem.encode())
    assert signed.serial == leaf.serial_number
    assert leaf.subject == x509.Name([])
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert names.critical
    assert list(names.value) == [x509.UniformResourceIdentifier(ordered.spiffe_uri)]
    assert extension(leaf, x509.KeyUsage) == LEAF_KEY_USAGE
    assert extension(leaf, x509.BasicConstraints) == x509.BasicConstraints(ca=False, path_length=None)
    assert leaf.not_valid_after_utc.timestamp() == ordered.not_after
    assert abs(leaf.not_valid_before_utc.timestamp() - ordered.not_before) < 60
    assert verify_chain(signed.pem, prepared.intermediates, (prepared.root_pem,), now()) is None
    assert openssl.accepts(tmp_path, signed.pem + "".join(prepared.intermediates), prepared.root_pem)


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize("service", ["a,b", "with%20space", "under_score", "x" * 63, "ümlaut".encode().hex()])
async def test_unusual_service_names_are_not_changed(subject: Subject, service: str) -> None:
    provider = subject.provider(subject.configuration())
    await provider.prepare(now=now(), epoch=1)
    ordered = order(serial=subject.serial, service=service)
    (signed,) = await provider.sign_leaves([ordered])
    assert isinstance(signed, SignedLeaf)
    assert uri_sans(x509.load_pem_x509_certificate(signed.pem.encode())) == (ordered.spiffe_uri,)


async def test_a_later_leader_signs_any_granted_names_for_ten_minutes(subject: Subject) -> None:
    configuration = subject.configuration()
    prepared = await subject.provider(configuration).prepare(now=now(), epoch=1)
    plain = order(serial=subject.serial, ttl=600)
    names = (
        "db.example.org",
        *kubernetes_names(),
        "localhost",
        "1a",
        "1.2.a",
        "ab--c.d",
        "xn--bcher-kva.de",
        ("x" * 63 + ".") * 3 + "y" * 61,
    )
    addresses = tuple(ip_address(each).packed for each in ("192.0.2.1", "127.0.0.1", "::1", "2001:db8::1"))
    orders = [
        replace(plain, ip_addresses=addresses),
        plain,
        replace(plain, dns_names=names, ip_addresses=addresses, common_name=names[0]),
    ]
    results = await subject.provider(configuration, prepared).sign_leaves(orders)
    issuer = (*prepared.intermediates, prepared.root_pem)[0]
    for ordered, signed in zip(orders, results, strict=True):
        assert isinstance(signed, SignedLeaf), signed
        leaf = check_external_leaf(signed.pem, ordered, issuer, now=int(now().timestamp()))
        assert leaf.not_after == ordered.not_after


async def test_an_invalid_order_does_not_affect_the_others(subject: Subject) -> None:
    provider = subject.provider(subject.configuration())
    await provider.prepare(now=now(), epoch=1)
    orders = [order(service=f"s{number}", serial=subject.serial and subject.serial + number) for number in range(20)]
    orders[7] = replace(orders[7], csr_pem="no request", public_key=b"no key")
    results = await provider.sign_leaves(orders)
    for number, (ordered, result) in enumerate(zip(orders, results, strict=True)):
        if number == 7:
            assert isinstance(result, CaserverError)
            continue
        assert isinstance(result, SignedLeaf)
        assert uri_sans(x509.load_pem_x509_certificate(result.pem.encode())) == (ordered.spiffe_uri,)


async def test_a_later_leader_signs_with_the_same_keys(subject: Subject) -> None:
    configuration = subject.configuration()
    prepared = await subject.provider(configuration).prepare(now=now(), epoch=1)
    (signed,) = await subject.provider(configuration, prepared).sign_leaves([order(serial=subject.serial)])
    assert isinstance(signed, SignedLeaf)
    assert verify_chain(signed.pem, prepared.intermediates, (prepared.root_pem,), now()) is None


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("old_kind", "new_kind", "vault_server"),
    [case(old, new, each) for old in KINDS for new in KINDS for each in programs(old, new)]
    + [case(each, each, "openbao") for each in OTHER_MODULES]
    + in_a_cluster("vault", "vault"),
    indirect=["vault_server"],
)
@pytest.mark.parametrize(("old_key", "new_key"), [(("ec", 256), ("rsa", 2048)), (("rsa", 2048), ("ec", 256))])
async def test_every_root_can_cross_sign_every_other(
    subjects: Callable[[str], Subject],
    tmp_path: Path,
    *,
    old_kind: str,
    new_kind: str,
    old_key: tuple[str, int],
    new_key: tuple[str, int],
) -> None:
    old, new = subjects(old_kind), subjects(new_kind)
    former, successor = old.provider(old.configuration(*old_key)), new.provider(new.configuration(*new_key))
    old_root = (await former.prepare(now=now(), epoch=1)).root_pem
    prepared = await successor.prepare(now=now(), epoch=2)
    until = now() + timedelta(days=7)
    crossed = await former.cross_sign(
        prepared.root_pem, csr_pem=prepared.root_csr, serial=9, not_before=now(), not_after=until
    )
    made, root = (x509.load_pem_x509_certificate(pem.encode()) for pem in (crossed, prepared.root_pem))
    assert made.subject.public_bytes() == root.subject.public_bytes()
    assert describe(crossed).signing_key_id == describe(prepared.root_pem).signing_key_id
    usage = made.extensions.get_extension_for_class(x509.KeyUsage)
    assert (usage.critical, usage.value.key_cert_sign) == (True, True)
    assert describe(crossed).not_after == until.timestamp()
    (leaf,) = await successor.sign_leaves([order(serial=new.serial)])
    assert isinstance(leaf, SignedLeaf)
    chain = leaf.pem + "".join((*prepared.intermediates, crossed))
    assert openssl.accepts(tmp_path, chain, old_root)
    assert openssl.accepts(tmp_path, chain, prepared.root_pem)


@pytest.mark.quick(cases=1)
async def test_cleanup_keeps_the_active_issuer(subject: Subject) -> None:
    configuration = subject.configuration()
    first = await subject.provider(configuration).prepare(now=now(), epoch=1)
    second = await subject.provider(configuration, first).prepare(now=now(), epoch=2)
    for _ in range(2):
        await subject.clean_up(configuration, 1, 2, 3, keep=second.backend)
    (signed,) = await subject.provider(configuration, second).sign_leaves([order(serial=subject.serial)])
    assert isinstance(signed, SignedLeaf)


async def test_a_prepared_provider_is_healthy(subject: Subject) -> None:
    provider = subject.provider(subject.configuration())
    await provider.prepare(now=now(), epoch=1)
    health = await provider.check_health(now())
    assert health.problems == ()
    assert health.check_again_in > 0


async def test_repr_shows_no_secret(subject: Subject, vault: VaultLab) -> None:
    provider = subject.provider(subject.configuration())
    prepared = await provider.prepare(now=now(), epoch=1)
    shown = repr(provider) + repr(prepared) + repr(prepared.backend) + repr(vars(provider))
    assert "PRIVATE KEY" not in shown
    assert f"'{vault.server.token}'" not in shown
