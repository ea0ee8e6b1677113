"""Each error answer has a code, also through a follower, and the client finds that code with and without its header."""

import json
import pickle
import socket

import pytest

from caserver import errors
from caserver.cli.wording.causes import in_plain_words
from caserver.client import Client, ClientSettings, ConnectionFailed, UnexpectedResponse
from caserver.client.client import ConnectionCode
from caserver.common.former_sentences.errors import code_of_answer
from caserver.common.net import error_headers
from caserver.common.notes import Note
from caserver.errors import ErrorCode
from caserver.server.api.serving.responses import error_reply
from caserver.server.internode.releases import Release
from caserver.server.node.frames import decode_answer, encode_answer
from caserver.server.operations.ca import LeavesSigned
from caserver.server.operations.request import Failure
from tests.testkit.api.acl_world import MASTER, bootstrap, get, guarded, made_token, put
from tests.testkit.api.hosts import join, proof
from tests.testkit.doubles.scripted import scripted_server

CLASSES = [value for value in vars(errors).values() if isinstance(value, type) and hasattr(value, "code")]
SERVERS = {
    "leader": {},
    "follower": {"dev": False, "node": "n2"},
    "follower at level 4": {"dev": False, "node": "n2", "releases": {"n1": Release("0.4.0", 4)}},
}


def facts(headers):
    return headers[error_headers.CODE], error_headers.decode_values(headers.get(error_headers.VALUES, ""))


def failure_of(address, **settings):
    with pytest.raises((UnexpectedResponse, ConnectionFailed)) as caught:
        Client(ClientSettings(address, **settings)).roots()
    return caught.value


@pytest.mark.parametrize("server", SERVERS)
async def test_the_headers_of_a_refusal_say_what_its_sentence_says(server):
    async with guarded(**SERVERS[server]) as world:
        token = await made_token(world, ServiceIdentities=[{"ServiceName": "web"}])
        assert (world.log.state.level == 4) == ("releases" in SERVERS[server])
        answers = [
            ("UnknownToken", await put(world, "/v1/connect/ca/rotate", token="unknown")),
            ("UnknownToken", await put(world, "/v1/acl/token/11111111-2222-4333-8444-555555555555/clone", {})),
            ("TokenRequired", await get(world, "/v1/agent/connect/ca/leaf/db", "")),
            ("MissingPermission", await get(world, "/v1/agent/connect/ca/leaf/db", token["SecretID"])),
            ("MissingPermission", await put(world, "/v1/connect/ca/rotate", token=token["SecretID"])),
            ("LoginRefused", await join(world, proof(world))),
            ("UntimelyProof", await join(world, proof(world, later=3600))),
            ("BootstrapDone", await bootstrap(world, "")),
            ("UnknownRoute", await get(world, "/v1/kv/key")),
            ("NotFound", await get(world, "/v1/acl/auth-method/missing")),
            ("MethodNotAllowed", await put(world, "/v1/connect/ca/roots")),
            ("InvalidRequest", await get(world, "/%zz")),
            ("InvalidRequest", await world.fetch("GET", "/", {"Content-Length": "many"})),
        ]
        world.log.step_down()
        for path in ("/v1/connect/ca/rotate", "/v1/operator/raft/peer?id=n4&address=127.0.0.1:1"):
            answer = await world.fetch("PUT", path, {"X-Consul-Token": MASTER}, advance=60)
            answers.append(("NoLeader", answer))
        answers.append(("Unhealthy", await get(world, "/v1/status/ready")))

    for code, answer in answers:
        assert answer.headers.get(error_headers.CODE) == code, answer.text
        assert facts(answer.headers) == code_of_answer(answer.status, answer.text)


@pytest.mark.parametrize(
    "error", [errors.CommitUnknown(""), errors.CommitUnknown("lost"), errors.ConnectDisabled(), errors.ACLDisabled()]
)
def test_the_code_of_a_class_can_be_derived_if_a_client_must_know_it(error):
    reply = error_reply(error)

    assert facts(reply.headers) == code_of_answer(reply.status, reply.body.plain.decode())


@pytest.mark.parametrize("level", [4, 5])
@pytest.mark.parametrize("kind", CLASSES)
def test_the_code_of_a_class_survives_the_hop(kind, level):
    with pytest.raises(kind) as caught:
        decode_answer(encode_answer(kind("nonsense"), level))

    assert caught.value.code is kind.code


async def test_a_follower_does_not_read_the_sentence_of_its_leader():
    async with guarded(**SERVERS["follower"]) as world:
        world.hop.alter_answer = lambda frame: frame.replace(b"next proof", b"nonsense")

        answer = await join(world, proof(world, later=3600))

        assert "nonsense" in answer.text
        assert facts(answer.headers) == ("UntimelyProof", {"next_proof": str(int(world.clock.now().timestamp()))})


def test_below_level_5_a_frame_has_only_the_released_members():
    failure = Failure.of(errors.PermissionDenied("no").with_code(ErrorCode.TOKEN_REQUIRED, permission="acl:read"))
    released = {"type": "Failure", "kind": "PermissionDenied", "detail": "no", "retry_after": None}

    assert json.loads(encode_answer(failure, 4))["answer"] == released
    assert json.loads(encode_answer(LeavesSigned((failure,)), 4))["answer"]["results"] == [released]


@pytest.mark.parametrize(
    "code", ["", "OfALaterRelease", "MissingPermission"], ids=["none", "unknown", "without values"]
)
def test_the_sentence_counts_without_a_usable_code(code):
    with scripted_server() as server:
        server.answers("ACL not found", 403)
        server.headers = {error_headers.CODE: code, error_headers.VALUES: "%&=&;"}

        assert failure_of(server.address).code is ErrorCode.UNKNOWN_TOKEN
    assert Failure("PermissionDenied", "ACL not found", code=code).error.code is ErrorCode.UNKNOWN_TOKEN


@pytest.mark.parametrize("name", ['a\r\nSet-Cookie: b&c=+%20"é', "a" * 5000], ids=["special", "long"])
def test_any_name_reaches_the_client_and_leaves_the_headers_short_and_printable(name):
    values = {"permission": "service:write", "name": name}
    with scripted_server() as server:
        server.answers(f"Permission denied: anonymous token lacks permission 'service:write' on \"{name}\"", 403)
        server.headers = error_headers.encode(ErrorCode.TOKEN_REQUIRED, values)

        assert failure_of(server.address).values == values
    assert all(text.isascii() and text.isprintable() and len(text) <= 1024 for text in server.headers.values())


@pytest.mark.parametrize(
    "text",
    [
        "{nonsense}",
        "Permission denied: token with AccessorID '' lacks permission 'acl:read'",
        "Permission denied: anonymous token lacks permission ''",
    ],
)
def test_an_answer_without_values_never_gets_a_code_that_requires_them(text):
    for code in ErrorCode:
        error = UnexpectedResponse(403, text, code=code)

        assert any(in_plain_words(error, None))
        assert not error.code.required


def test_a_refused_connection_differs_from_a_missing_answer():
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        address = "http://{}:{}".format(*silent.getsockname())
        refused = failure_of(address)
        silent.listen()
        unanswered = failure_of(address, read_timeout=0.01)

    assert refused.code is ConnectionCode.REFUSED
    assert refused.values == {"address": address, "reason": "connection refused"}
    assert unanswered.code is ConnectionCode.ANSWER_TIMEOUT


def test_a_missing_socket_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    failure = failure_of("unix://missing.sock")

    assert (failure.code, failure.values["socket"]) == (ConnectionCode.UNREACHABLE, "missing.sock")


@pytest.mark.parametrize("name", ["ACL not found", "login was refused"])
def test_the_name_of_a_service_does_not_choose_the_code(name):
    text = f'Permission denied: an operator has denied the service "{name}" new leaves'

    assert Failure("PermissionDenied", text).error.code is ErrorCode.PERMISSION_DENIED


def test_an_error_whose_text_is_a_note_survives_the_hop():
    with pytest.raises(errors.Conflict, match="a warning"):
        decode_answer(encode_answer(errors.Conflict(Note.other("a warning")), 5))


def test_a_private_class_of_error_travels_as_its_public_one():
    class Finer(errors.InvalidConfig):
        pass

    assert encode_answer(Finer("no"), 4) == encode_answer(errors.InvalidConfig("no"), 4)


@pytest.mark.parametrize(
    "error",
    [
        UnexpectedResponse(403, "no", 2.0, code="TokenRequired", values={"permission": "acl:read"}),
        ConnectionFailed("no", "wait", code=ConnectionCode.REFUSED, values={"reason": "no"}),
    ],
)
def test_a_failure_can_pass_between_processes(error):
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own bytes

    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize(("server", "code"), [*zip(SERVERS, ["InvalidConfig", "InvalidConfig", "Other"], strict=True)])
async def test_a_plan_has_the_code_of_the_error_that_would_refuse_the_change(server, code):
    async with guarded(**SERVERS[server]) as world:
        refused = await put(world, "/v1/connect/ca/configuration?plan", {"Provider": "unknown"})
        accepted = await put(world, "/v1/connect/ca/rotate?plan")

    assert [json.loads(plan.text)["FaultCode"] for plan in (refused, accepted)] == [code, ""]
