from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from caserver.client.leaf import Identities
from caserver.client.spiffe_messages import DiscoveryRequest, Secret, SpiffeValidator
from caserver.client.trust import Trust
from caserver.errors import InvalidRequest, PermissionDenied, Unavailable
from caserver.host.workload.attestation import Caller, of_users
from caserver.host.workload.sds import fetch_secrets, stream_secrets
from caserver.host.workload.streams import Streams
from caserver.pki.certificates import read_all
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.identities import Host

USER = 1001
ROOTS = f"spiffe://{TRUST_DOMAIN}"
WEB, API, OTHER = (f"{ROOTS}/ns/default/dc/dc1/svc/{name}" for name in ("web", "api", "other"))
PLAIN = {"metadata": {"fields": [{"key": "disable_spiffe_cert_validation", "value": {"bool_value": True}}]}}


def caller(host: Host, streams: Streams | None = None) -> Caller:
    return Caller(USER, of_users({"web": USER, "api": USER, "other": USER + 1}), host, streams or Streams())


def request(*names: str, answer: Any = None, **fields: Any) -> bytes:
    """A request for ``names``, as the reaction to ``answer``."""
    if answer is not None:
        fields = {"response_nonce": answer.nonce, "version_info": answer.version_info} | fields
    data: bytes = DiscoveryRequest(resource_names=names, **fields).SerializeToString()
    return data


def secrets(answer: Any) -> dict[str, Any]:
    return {secret.name: secret for secret in (Secret.FromString(each.value) for each in answer.resources)}


class Envoy:
    """One SDS stream."""

    def __init__(self, host: Host, streams: Streams | None = None) -> None:
        self._requests: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._answers = stream_secrets(caller(host, streams), self._sent())
        self._next: asyncio.Future[Any] | None = None

    async def _sent(self) -> AsyncIterator[bytes]:
        while (data := await self._requests.get()) is not None:
            yield data

    async def ask(self, data: bytes | None) -> Any:
        """Send a request; return the answer if there is one soon."""
        self._requests.put_nowait(data)
        return await self.answer()

    async def answer(self) -> Any:
        self._next = self._next or asyncio.ensure_future(anext(self._answers, "end"))
        for _ in range(10):  # turns of the event loop; nothing here waits for anything else
            await asyncio.sleep(0)
        if not self._next.done():
            return None
        found, self._next = self._next, None
        return found.result()


async def once(host: Host, data: bytes) -> dict[str, Any]:
    return secrets(await anext(fetch_secrets(caller(host), _only(data))))


async def _only(data: bytes) -> AsyncIterator[bytes]:
    yield data


@pytest.mark.parametrize(
    ("asked", "answered"),
    [
        (["default"], ["default"]),
        ([API], [API]),
        (["default", "ROOTCA"], ["ROOTCA", "default"]),
        ([], [API, WEB, ROOTS]),
        ([""], [API, WEB, ROOTS]),
    ],
)
async def test_secrets_have_the_names_that_were_asked_for(asked: Sequence[str], answered: Sequence[str]) -> None:
    assert list(await once(Host("web", "api"), request(*asked))) == answered


@pytest.mark.parametrize(("name", "service"), [("default", "api"), (API, "api"), (WEB, "web")])
async def test_a_certificate_comes_in_pem_with_its_key(name: str, service: str) -> None:
    host = Host("web", "api")
    leaf = host.identities.leaves[service]

    pair = (await once(host, request(name)))[name].tls_certificate

    assert pair.certificate_chain.inline_bytes.decode() == leaf.chain_pem
    assert pair.private_key.inline_bytes.decode() == leaf.key.reveal()


@pytest.mark.parametrize(
    ("name", "node", "is_plain"),
    [("ROOTCA", {}, False), (ROOTS, {}, False), ("ALL", {}, False), ("ROOTCA", PLAIN, True), ("ALL", PLAIN, False)],
)
async def test_roots_are_for_the_spiffe_validator_unless_the_node_wants_them_plain(
    name: str, node: Any, is_plain: bool
) -> None:
    host = Host("web", "api")
    assert host.identities.bundle is not None

    context = (await once(host, request(name, node=node)))[name].validation_context

    validator = SpiffeValidator.FromString(context.custom_validator_config.typed_config.value)
    assert [domain.name for domain in validator.trust_domains] == ([] if is_plain else [TRUST_DOMAIN])
    source = context.trusted_ca if is_plain else validator.trust_domains[0].trust_bundle
    assert source.inline_bytes.decode() == host.identities.bundle.pem


@pytest.mark.parametrize("name", [OTHER, "web", "spiffe://other.consul/web", "spiffe://"])
async def test_the_secret_of_another_service_is_refused(name: str) -> None:
    with pytest.raises(InvalidRequest, match=name):
        await once(Host("web", "api", "other"), request("default", name))


async def test_a_request_for_too_many_secrets_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="the limit is 256"):
        await once(Host("web", "api"), request(*(f"spiffe://{number}.example" for number in range(257))))


async def test_a_malformed_request_is_refused() -> None:
    with pytest.raises(InvalidRequest):
        await once(Host("web", "api"), b"\xff")


async def test_a_caller_without_identity_is_refused_before_its_request_is_read() -> None:
    stranger = Caller(USER, of_users({}), Host("web"))

    for method in (stream_secrets, fetch_secrets):
        with pytest.raises(PermissionDenied):
            await anext(method(stranger, _only(b"\xff")))


async def test_acknowledgements_and_refusals_are_not_answered() -> None:
    host = Host("web", "api")
    envoy = Envoy(host)
    first = await envoy.ask(request("default"))

    assert await envoy.ask(request("default", answer=first)) is None
    assert await envoy.ask(request("default", answer=first, error_detail={"message": "bad key"})) is None
    host.renew("api")

    second = await envoy.answer()
    assert second.nonce != first.nonce
    assert secrets(second) != secrets(first)


@pytest.mark.parametrize(("name", "node"), [("default", {}), ("ROOTCA", {}), ("ROOTCA", PLAIN), ("ALL", {})])
async def test_a_refused_secret_is_repeated_with_other_bytes_and_growing_pauses_until_it_is_taken(name, node) -> None:
    clock = ManualClock()
    envoy = Envoy(Host("web", "api"), Streams(clock=clock))
    answers = [await envoy.ask(request(name, node=node))]

    for pause in (1, 2, 4, 8, 15, 15):
        assert await envoy.ask(request(name, answer=answers[-1], error_detail={"message": "no"})) is None
        await clock.advance(pause - 0.5)
        assert await envoy.answer() is None
        await clock.advance(0.5)
        answers.append(await envoy.answer())
    assert len({each.resources[0].value for each in answers}) == len(answers)

    assert await envoy.ask(request(name, answer=answers[-1])) is None
    await clock.advance(60)
    assert await envoy.answer() is None


async def test_only_changed_secrets_are_sent() -> None:
    host = Host("web", "api")
    envoy = Envoy(host)
    await envoy.ask(request("ROOTCA"))

    host.renew()
    assert await envoy.answer() is None
    host.add_root()

    assert await envoy.answer() is not None


async def test_other_names_are_answered_unless_they_belong_to_an_older_answer() -> None:
    host = Host("web", "api")
    envoy = Envoy(host)
    first = await envoy.ask(request("default", node=PLAIN))
    host.renew()
    second = await envoy.answer()

    assert await envoy.ask(request("ROOTCA", answer=first)) is None
    third = await envoy.ask(request("ROOTCA", answer=second))

    assert secrets(third)["ROOTCA"].validation_context.HasField(
        "trusted_ca"
    )  # the node is known from the first request


async def test_a_new_stream_gets_an_answer_even_if_the_client_knows_the_version() -> None:
    host = Host("web", "api")
    before = await Envoy(host).ask(request("default"))

    again = await Envoy(host).ask(request("default", version_info=before.version_info))

    assert again.version_info == before.version_info


async def test_a_new_stream_may_begin_with_the_nonce_of_a_former_one() -> None:
    host = Host("web", "api")
    before = await Envoy(host).ask(request("default"))
    envoy = Envoy(host)

    again = await envoy.ask(request("default", answer=before))

    first, second = (secrets(each)["default"].tls_certificate.certificate_chain for each in (before, again))
    assert read_all(first.inline_bytes.decode()) == read_all(second.inline_bytes.decode())
    assert first != second  # otherwise Envoy would acknowledge it without trying it
    assert await envoy.ask(request("default", answer=again)) is None


async def test_the_stream_ends_with_the_requests() -> None:
    assert await Envoy(Host("web", "api")).ask(None) == "end"


async def test_without_a_leaf_only_the_roots_of_a_known_ca_are_served() -> None:
    host = Host()
    host.trust()
    with pytest.raises(Unavailable):
        await once(host, request("ROOTCA"))
    host.publish(Identities(bundle=host.identities.bundle, trust=Trust(TRUST_DOMAIN)))

    assert [*await once(host, request("ROOTCA", "default"))] == ["ROOTCA"]
    with pytest.raises(Unavailable):
        await once(host, request("default"))
