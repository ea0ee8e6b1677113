"""Cluster IDs, trust domains and SPIFFE IDs."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from caserver.errors import InvalidCSR, InvalidRequest
from caserver.pki.spiffe import (
    ServiceID,
    check_service_name,
    cluster_id_from,
    normalise_cluster_id,
    parse_service_uri,
    signing_uri,
)

TD = "838f036d-2872-2c69-9558-34f8baacf38a.consul"


def test_a_cluster_id_is_a_version_4_uuid():
    assert cluster_id_from(b"\xff" * 16) == "ffffffff-ffff-4fff-bfff-ffffffffffff"


def test_cluster_ids_are_converted_to_lower_case():
    assert normalise_cluster_id("838F036D-2872-2C69-9558-34F8BAACF38A") == "838f036d-2872-2c69-9558-34f8baacf38a"


@pytest.mark.parametrize(
    "text", ["", "838f036d", "838f036d-2872-2c69-9558-34f8baacf38a\n", "{838f036d28722c69955834f8baacf38a}"]
)
def test_an_invalid_uuid_is_refused_with_consuls_text(text: str):
    with pytest.raises(ValueError, match="cluster_id was supplied but was not a valid UUID"):
        normalise_cluster_id(text)


@pytest.mark.parametrize(
    ("service", "tail"),
    [
        ("web", "web"),
        ("Web", "Web"),
        ("a b", "a%20b"),
        ("é", "%C3%A9"),
        ("a.b_c~d", "a.b_c~d"),
        ("a+b:c@d", "a+b:c@d"),
        ("a%b", "a%25b"),
        ("x" * 300, "x" * 300),
    ],
)
def test_services_are_percent_encoded_like_go(service: str, tail: str):
    identity = ServiceID(TD, "dc1", service)

    assert identity.uri == f"spiffe://{TD}/ns/default/dc/dc1/svc/{tail}"
    assert parse_service_uri(identity.uri) == identity


@settings(max_examples=60)
@given(st.text(min_size=1, max_size=40))
def test_accepted_service_names_survive_encoding_and_parsing(service: str):
    try:
        check_service_name(service)
    except InvalidRequest:
        return
    identity = ServiceID(TD, "dc1", service)

    assert parse_service_uri(identity.uri) == identity


def test_a_uri_is_decoded_only_once():
    assert parse_service_uri(f"spiffe://{TD}/ns/default/dc/dc1/svc/a%2525b").service == "a%25b"


def test_scheme_and_trust_domain_are_case_insensitive():
    assert parse_service_uri(f"SPIFFE://{TD.upper()}/ns/default/dc/dc1/svc/Web") == ServiceID(TD, "dc1", "Web")


@pytest.mark.parametrize(
    ("uri", "text"),
    [
        ("", "SPIFFE ID must have 'spiffe' scheme"),
        (f"https://{TD}/ns/default/dc/dc1/svc/web", "SPIFFE ID must have 'spiffe' scheme"),
        (f"spiffe://{TD}", f"SPIFFE ID is not in the expected format: spiffe://{TD}"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/", "SPIFFE ID is not in the expected format"),
        (
            f"spiffe://{TD}/ns/default/dc/dc1/svc/a/b",
            f"SPIFFE ID is not in the expected format: spiffe://{TD}/ns/default/dc/dc1/svc/a/b",
        ),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/a%2Fb", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/a%zz", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/%ff", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/web?x=1", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/web#x", "SPIFFE ID is not in the expected format"),
        (f"spiffe://user@{TD}/ns/default/dc/dc1/svc/web", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}:80/ns/default/dc/dc1/svc/web", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/web\n", "SPIFFE ID is not in the expected format"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/w%00b", "contains a character that is not printable"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/w%E2%80%8Bb", "contains a character that is not printable"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/%2e%2e", "special meaning in paths"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/" + "x" * 2048, "the limit is 2048"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/" + "x" * 1100, "longer than 1024"),
        (f"spiffe://{TD}/ns/default/dc/dc1/svc/é", "SPIFFE ID is not in the expected format"),
    ],
)
def test_a_uri_that_is_not_a_service_is_refused(uri: str, text: str):
    with pytest.raises(InvalidCSR) as refused:
        parse_service_uri(uri)

    assert text in refused.value.detail
    assert "\n" not in refused.value.detail


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("", "URI must be either service or agent"),
        ("a/b", f"SPIFFE ID is not in the expected format: spiffe://{TD}/ns/default/dc/dc1/svc/a/b"),
        ("web/", f"SPIFFE ID is not in the expected format: spiffe://{TD}/ns/default/dc/dc1/svc/web/"),
        ("a\0b", "contains a character that is not printable"),
        ("\x85", "contains a character that is not printable"),
        ("pay\u202epal", "contains a character that is not printable"),
        ("web\xa0", "contains a character that is not printable"),
        ("\udcff", "is not UTF-8"),
        ("..", "special meaning in paths"),
        ("x" * 1025, "longer than 1024"),
    ],
)
def test_an_invalid_service_name_is_refused(name: str, text: str):
    with pytest.raises(InvalidRequest) as refused:
        check_service_name(name, trust_domain=TD, datacenter="dc1")

    assert text in refused.value.detail


def test_signing_uri_is_that_of_the_trust_domain():
    assert signing_uri(TD) == f"spiffe://{TD}"
