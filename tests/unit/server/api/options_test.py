import pytest
from multidict import CIMultiDict

from caserver.common.text.fields import Secret
from caserver.errors import InvalidQuery
from caserver.server.api.options import Options, parse, token_of


def options(query: str = "", **headers: str) -> Options:
    fields = {name.replace("_", "-").lower(): value for name, value in headers.items()}
    return parse(query, fields, token_of(query, fields))


def test_an_empty_query_has_default_options() -> None:
    assert options() == Options()


def test_an_index_may_have_many_leading_zeros() -> None:
    assert options("index=" + "0" * 5000 + "7").index == 7
    assert options("index=" + "0" * 5000).index == 0


def test_options_are_parsed() -> None:
    found = options("index=7&wait=1m30s&stale&max_stale=5s&pretty=false&dc=dc2&token=t&foo=bar&index=8")

    assert (found.index, found.wait, found.stale, found.max_stale) == (7, 90.0, True, 5.0)
    assert (found.pretty, found.datacenter, found.token, found.flags["foo"]) == (True, "dc2", Secret("t"), "bar")


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("index=abc", "Invalid index"),
        ("index=-1", "Invalid index"),
        ("index=+1", "Invalid index"),
        ("index=1.5", "Invalid index"),
        ("index=18446744073709551616", "Invalid index"),
        ("index=" + "9" * 10_000, "Invalid index"),
        ("index=%D9%A1", "Invalid index"),  # an Arabic digit
        ("wait=xyz", "Invalid wait time"),
        ("wait=10", "Invalid wait time"),
        ("max_stale=bad", 'Invalid max_stale value "bad"'),
        ("stale&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("wait=xyz&index=abc", "Invalid wait time"),
        ("index=abc&stale&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("max_stale=1s&consistent", "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("max_stale=a%22b", r'Invalid max_stale value "a\"b"'),
        ("a=%zz&index=abc", 'Failed to decode query: invalid URL escape "%zz"'),
        ("a=b%2", 'Failed to decode query: invalid URL escape "%2"'),
    ],
)
def test_invalid_options_are_refused_with_consuls_texts(query: str, text: str) -> None:
    with pytest.raises(InvalidQuery) as caught:
        options(query)

    assert caught.value.detail == text


@pytest.mark.parametrize(
    "query", ["index=", "wait=", "index=18446744073709551615", "wait=-1s", "wait=10h", "index=007"]
)
def test_unusual_options_are_accepted_like_in_consul(query: str) -> None:
    assert options(query).index in {0, 7, 18446744073709551615}


@pytest.mark.parametrize(
    ("query", "stale"),
    [("max_stale=5s", True), ("max_stale=0s", False), ("max_stale=-1s", False), ("max_stale=", False)],
)
def test_max_stale_implies_stale(query: str, *, stale: bool) -> None:
    assert options(query).stale is stale


@pytest.mark.parametrize("query", ["index=abc", "wait=xyz", "stale&consistent", "max_stale=bad"])
def test_a_write_ignores_the_options_of_reads(query: str) -> None:
    headers = CIMultiDict({"Cache-Control": "max-age=x"})
    found = parse(f"{query}&dc=dc2&token=t&pretty&cas=5", headers, Secret("t"), reading=False)

    assert (found.index, found.wait, found.stale, found.consistent) == (0, 0.0, False, False)
    assert (found.datacenter, found.token, found.pretty, found.flags["cas"]) == ("dc2", Secret("t"), True, "5")


def test_errors_are_reported_in_consuls_order() -> None:
    with pytest.raises(InvalidQuery, match=r"^Cannot specify"):
        options("stale&consistent", Cache_Control="max-age=x")
    with pytest.raises(InvalidQuery, match="Cache-Control"):
        options("wait=x", Cache_Control="max-age=x")


@pytest.mark.parametrize("header", ["no-cache", "Max-Age=0 , foo", "must-revalidate, max-age=+1", "stale-if-error=0"])
def test_a_valid_cache_control_may_ask_for_a_current_leaf(header: str) -> None:
    assert options(Cache_Control=header).revalidate == header.startswith(("Max-Age=0", "must-revalidate"))


@pytest.mark.parametrize("header", ["max-age=x", "max-age=", "stale-if-error=1.5", "max-age=1s"])
def test_cache_control_without_a_number_is_refused(header: str) -> None:
    with pytest.raises(InvalidQuery, match=r"^Invalid Cache-Control header\.$"):
        options(Cache_Control=header)


@pytest.mark.parametrize(
    ("query", "headers", "token"),
    [
        ("", {}, None),
        ("token=a", {"X_Consul_Token": "b", "Authorization": "Bearer c"}, "a"),
        ("token=", {"X_Consul_Token": "b"}, "b"),
        ("", {"X_Consul_Token": "b", "Authorization": "Bearer c"}, "b"),
        ("", {"X_Consul_Token": "", "Authorization": "bEARER   c "}, "c"),
        ("", {"X_Consul_Token": ""}, None),
        ("", {"Authorization": "Basic Yzpk"}, None),
        ("", {"Authorization": "Bearer"}, None),
        ("", {"Authorization": "Bearer c d"}, "c"),
        ("", {"Authorization": "Bearer\tc"}, None),
    ],
)
def test_the_token_comes_from_parameter_header_or_bearer(
    query: str, headers: dict[str, str], token: str | None
) -> None:
    assert options(query, **headers).token == (None if token is None else Secret(token))


def test_a_namespace_is_noted_as_an_error() -> None:
    tail = "Namespaces are a Consul Enterprise feature"

    assert options("ns=default").namespace_fault == f'Bad request: Invalid query parameter: "ns" - {tail}'
    assert (
        options(X_Consul_Namespace="x").namespace_fault == f'Bad request: Invalid header: "X-Consul-Namespace" - {tail}'
    )
    assert options("ns=").namespace_fault == ""


@pytest.mark.parametrize("name", ["X_Consul_Token", "token"])
def test_a_token_that_is_too_long_to_be_valid_is_cut(name: str) -> None:
    """It would fill the message to the leader, which leaves of other clients share."""
    long = "t" * 30_000
    found = options(f"token={long}") if name == "token" else options("", **{name: long})
    assert found.token is not None
    assert len(found.token.reveal()) == 257
