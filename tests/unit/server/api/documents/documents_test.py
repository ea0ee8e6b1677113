import json
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from immutables import Map

from caserver.common.telemetry import metrics
from caserver.common.telemetry.metrics import Reading, Totals
from caserver.errors import InvalidRequest
from caserver.pki.certificates import serial_text
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.acl import decode_token
from caserver.server.api.documents.ca import Configuration, Leaf, Roots, SignRequest
from caserver.server.api.documents.servers import Cluster, Health, RaftConfiguration, contact_text
from caserver.server.api.metrics import Metrics
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.operations.cluster import ServersRead, ServerStatus
from caserver.server.state.stored import model
from caserver.server.state.stored.acl import ServiceIdentity
from caserver.server.state.stored.model import CARoot, CAState, Effective, Index, RootID, StoredConfiguration
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.nodes import leading_node

CLUSTER_ID = "838f036d-2872-2c69-9558-34f8baacf38a"
ROOT = CARoot(
    id=RootID("b2:bb"),
    name="Consul CA Root Cert",
    pem="-----BEGIN CERTIFICATE-----\nROOT\n-----END CERTIFICATE-----\n",
    serial=(1 << 150) + 5,
    not_before=1795430811,
    not_after=2111050011,
    key_type="ec",
    key_bits=256,
    signing_key_id="2a:8e",
    provider="consul",
    intermediates=(),
    sealed_key=None,
    active=True,
    rotated_out_at=None,
    leaf_not_after_max=0,
    leaf_ttl_max=259200,
    live_by_hour=Map(),
    create_index=Index(9),
    modify_index=Index(12),
)
CLUSTER = Cluster("dc1", {"n1": ("10.0.0.1", 8300), "n2": ("fd00::2", 8300)}, 2)
STATE = CAState(cluster_id=CLUSTER_ID, index=Index(12), roots=(ROOT,), roots_index=Index(12))


def configuration(given: str) -> model.Configuration:
    stored = StoredConfiguration(provider="consul", given=given, secrets=(), effective=Effective())
    return model.Configuration(stored, create_index=Index(5), modify_index=Index(7))


def test_roots_have_consuls_names_in_consuls_order() -> None:
    expected = (
        '{"ActiveRootID":"b2:bb","TrustDomain":"838f036d-2872-2c69-9558-34f8baacf38a.consul","Roots":[{"ID":"b2:bb",'
        '"Name":"Consul CA Root Cert","SerialNumber":5,"SigningKeyID":"2a:8e",'
        '"ExternalTrustDomain":"838f036d-2872-2c69-9558-34f8baacf38a","NotBefore":"2026-11-23T10:46:51Z",'
        '"NotAfter":"2036-11-23T10:46:51Z","RootCert":"-----BEGIN CERTIFICATE-----\\nROOT\\n-----END CERTIFICATE-----\\n",'
        '"IntermediateCerts":null,"Active":true,"PrivateKeyType":"ec","PrivateKeyBits":256,"CreateIndex":9,"ModifyIndex":12}]}'
    )

    assert documents.render(Roots.of(STATE)).decode() == expected


async def test_the_pem_bundle_begins_with_the_active_root_and_has_no_cross_signed_certificates() -> None:
    clock = ManualClock()
    async with leading_node(clock=clock, server=FakeVault(clock)) as node:
        (old,) = node.state.roots
        paths = {"RootPKIPath": "root", "IntermediatePKIPath": "inter"}
        await node.configure({"Address": "https://vault:8200", "Token": "s.t", **paths}, provider="vault")
        active = node.state.active_root
        assert active is not None
        intermediate, _ = active.intermediates
        assert documents.pem_bundle(node.state).decode() == active.pem + intermediate + old.pem


def test_the_configuration_has_the_key_order_of_go() -> None:
    document = Configuration.of(
        configuration(
            '{"RotationPeriod":"2160h","LeafCertTTL":"72h","Nested":{"b":1,"a":2},"IntermediateCertTTL":"8760h"}'
        )
    )
    expected = (
        '{"Provider":"consul","Config":{"IntermediateCertTTL":"8760h","LeafCertTTL":"72h","Nested":{"a":2,"b":1},'
        '"RotationPeriod":"2160h"},"State":null,"ForceWithoutCrossSigning":false,"CreateIndex":5,"ModifyIndex":7}'
    )

    assert documents.render(document).decode() == expected


def test_whole_floats_have_no_point() -> None:
    document = Configuration.of(configuration('{"LeafCertTTL":3600000000000.0,"CSRMaxPerSecond":0.5}'))

    assert documents.render(document.config) == b'{"CSRMaxPerSecond":0.5,"LeafCertTTL":3600000000000}'


def test_strings_are_escaped_like_in_go() -> None:
    assert documents.render({"a": "<é&>\u2028"}).decode() == '{"a":"\\u003cé\\u0026\\u003e\\u2028"}'


def test_pretty_json_has_four_spaces_and_a_final_newline() -> None:
    assert documents.render({"a": [1]}, pretty=True) == b'{\n    "a": [\n        1\n    ]\n}\n'


@pytest.mark.parametrize(("serial", "text"), [(8, "08"), (0x0102, "01:02"), (1 << 127, "80" + ":00" * 15), (0, "00")])
def test_the_serial_number_of_a_leaf_has_two_digits_for_each_byte(serial: int, text: str) -> None:
    assert serial_text(serial) == text


def test_a_leaf_has_consuls_names_and_a_key_only_if_given() -> None:
    leaf = IssuedLeaf(8, "CERT", "web", "spiffe://x/web", 1795430811, 1795690011, "aa", 1, 33)
    shown = json.loads(documents.render(Leaf.of(leaf, "KEY")))

    assert list(shown) == [
        "SerialNumber", "CertPEM", "PrivateKeyPEM", "Service", "ServiceURI", "ValidAfter", "ValidBefore", "CreateIndex",
        "ModifyIndex",
    ]  # fmt: skip
    assert shown["ValidAfter"] == "2026-11-23T10:46:51Z"
    assert b"PrivateKeyPEM" not in documents.render(Leaf.of(leaf))


def server(name: str, **fields: Any) -> ServerStatus:
    well = ServerStatus(
        name=name,
        leader=False,
        voter=True,
        healthy=True,
        connected=True,
        last_contact=0.0,
        last_index=9,
        last_term=2,
        stable_since=1795430811,
    )
    return msgspec.structs.replace(well, **fields)


@pytest.mark.parametrize(
    ("unhealthy", "healthy", "tolerance"),
    [([], True, 1), ([{"healthy": False}], False, 0), ([{"voter": False}], False, 0)],
)
def test_health_shows_how_many_servers_can_fail(
    unhealthy: list[dict[str, bool]], healthy: bool, tolerance: int
) -> None:
    servers = (
        server("n1", leader=True, release="1.0"),
        server("n2"),
        server("n3", **(unhealthy[0] if unhealthy else {})),
    )

    document = Health.of(ServersRead(servers), CLUSTER)

    assert (document.healthy, document.failure_tolerance) == (healthy, tolerance)
    assert [each.version for each in document.servers] == ["1.0", "", ""]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-1.0, "never"), (0.0, "0s"), (0.01823282, "18.23282ms"), (0.0005, "500µs"), (0.25, "250ms"), (75.0, "1m15s")],
)
def test_a_duration_is_formatted_like_in_go(seconds: float, text: str) -> None:
    assert contact_text(seconds) == text


def test_metrics_have_consuls_shape() -> None:
    readings = (
        Reading(metrics.TERM, 3),
        Reading(metrics.HTTP_REQUESTS, 20, {"path": "/x", "method": "GET", "status": "200"}),
        Reading(metrics.FSYNC_TIME, Totals(4, 6.0, 14.0, 0.5, 3.0)),
    )

    now = datetime(2026, 11, 23, 10, 54, 20, tzinfo=UTC)
    document = json.loads(documents.render(Metrics.of(readings, now=now, seconds=10.0)))

    assert list(document) == ["Timestamp", "Gauges", "Points", "Counters", "Samples"]
    assert document["Timestamp"] == "2026-11-23 10:54:20 +0000 UTC"
    assert document["Gauges"] == [{"Name": "caserver.raft.term", "Value": 3, "Labels": {}}]
    assert [(each["Count"], each["Rate"], each["Sum"]) for each in document["Counters"]] == [(20, 2, 20)]
    _former, sample = document["Samples"]
    assert (sample["Count"], sample["Min"], sample["Max"], sample["Mean"]) == (4, 0.5, 3, 1.5)
    assert sample["Stddev"] == pytest.approx(1.2909944)


def test_the_raft_configuration_lists_every_server() -> None:
    servers = (server("n1"), server("n2", leader=True), server("n3", voter=False))

    document = json.loads(documents.render(RaftConfiguration.of(ServersRead(servers), CLUSTER)))

    assert [(each["Node"], each["Leader"], each["Voter"], each["Address"]) for each in document["Servers"]] == [
        ("n1", False, True, "10.0.0.1:8300"),
        ("n2", True, True, "[fd00::2]:8300"),
        ("n3", False, False, ""),
    ]
    assert list(document["Servers"][0]) == ["ID", "Node", "Address", "Leader", "ProtocolVersion", "Voter"]
    assert document["Index"] == 0


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("-----BEGIN X", SignRequest(csr="-----BEGIN X")),
        ('{"CSR": "a"}', SignRequest(csr="a")),
        (' {"csrs": ["a", "b"]}', SignRequest(csrs=("a", "b"))),
        (json.dumps({"CSRs": ["a"] * 100}), SignRequest(csrs=("a",) * 100)),
    ],
)
def test_a_sign_body_is_pem_or_an_object_with_one_or_more_csrs(body: str, expected: SignRequest) -> None:
    assert documents.decode_sign(body) == expected


@pytest.mark.parametrize(
    "body",
    [
        "",
        " \n",
        "{",
        '{"CSR": 5}',
        '{"CSRs": []}',
        '{"CSRs": [5]}',
        '{"CSR":"a","CSRs":["b"]}',
        '{"CSR":"a","Foo":1}',
        "{}",
    ],
)
def test_an_invalid_sign_body_is_refused(body: str) -> None:
    with pytest.raises(InvalidRequest, match=r"^Bad request: Request decode failed: "):
        documents.decode_sign(body)


def test_more_than_a_hundred_csrs_are_refused() -> None:
    with pytest.raises(InvalidRequest, match="length <= 100"):
        documents.decode_sign(json.dumps({"CSRs": ["a"] * 101}))


@pytest.mark.parametrize(
    "body",
    [
        '{"Policies":[{"name":"x"}], "serviceidentities":[{"servicename":"web","Datacenters":null}]}',
        '{"policies":[{"ID":null,"Name":"x"}], "ServiceIdentities":[{"ServiceName":"web"}], "Description":null}',
    ],
)
def test_members_at_any_depth_have_any_case_and_null_counts_as_absent(body: str) -> None:
    fields = decode_token(body)

    assert fields.policies == (("", "x"),)
    assert fields.service_identities == (ServiceIdentity("web"),)


def test_a_member_given_twice_in_different_case_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="given twice"):
        decode_token('{"Policies":[], "policies":[{"Name":"x"}]}')
