"""Audit events of leaves, keys and changes, and failures of the trail."""

from __future__ import annotations

import asyncio
import errno
import json
import threading
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
from msgspec import structs

from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from caserver.common.workers import ThreadWorkers
from caserver.errors import CommitFailed, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.acl.refusals import Refusal
from caserver.server.api.documents.login import AuthMethodAnswer
from caserver.server.audit.audit import Execute
from caserver.server.audit.changes import ROUTINE, described
from caserver.server.audit.file import AuditFile
from caserver.server.audit.trail import HELD_MAX, STALLED, Trail
from caserver.server.keys.audit_keys import AuditKeys
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.operations.ca import (
    ChangeConfiguration,
    LeavesSigned,
    ServiceKey,
    SignForClients,
    SignLeaves,
    Terms,
)
from caserver.server.operations.cluster import LeadershipMoved
from caserver.server.operations.jwts import JWTSigned, SignJWT
from caserver.server.operations.pods import PodKey, SignForPods
from caserver.server.operations.request import Answer, Request
from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.acl import ACLMode, ACLState
from caserver.server.state.stored.commands import (
    AddPartner,
    BeginChange,
    Command,
    DeleteToken,
    SetACLMode,
    SetAuthMethod,
    SetDenied,
)
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from tests.testkit.builders import jwts
from tests.testkit.builders.acl_states import auth_method
from tests.testkit.builders.partner_states import partner
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.judges.faults import texts
from tests.testkit.judges.leaks import ANY_KEY, leaks
from tests.testkit.keys import key_pem
from tests.testkit.rigs.audit_trail import CALLER, LEAF, answering, running_trail
from tests.testkit.rigs.nodes import KEYRING, Node, build_node, operator_root, running
from tests.testkit.waiting import HANG_LIMIT


def authority_of(node: Node) -> Execute:
    async def execute(caller: Caller, request: Request[Any]) -> Answer:
        assert isinstance(request, ChangeConfiguration)
        return await node.execute(caller, request)

    return execute


async def test_issued_leaves_and_leadership_transfers_are_written(tmp_path: Path) -> None:
    async with running_trail(tmp_path) as found:
        await found.audit.of_leader(answering(LeavesSigned((LEAF, LEAF))))(CALLER, SignLeaves(("", "")))
        await found.audit.of_leader(answering(LeadershipMoved("ca3")))(CALLER, SignLeaves(()))
        first, _, third = await found.lines()

    origin = {"accessor": "", "address": "10.0.0.5:4711", "through": "ca2"}
    certificate = {"service": "web", "serial": "12:34", "expires": "1970-01-01T01:00:00Z"}
    assert {**first, **origin, **certificate, "event": "leaf issued"} == first
    assert {**third, **origin, "event": "change", "operation": "TransferLeadership", "leader": "ca3"} == third
    assert found.trail.seq == 4


async def test_the_leaf_of_a_pod_is_written_and_dropped_without_a_required_line(tmp_path: Path) -> None:
    request = SignForPods((PodKey(Terms("web"), "ab"),))
    async with running_trail(tmp_path, required=True) as found:
        execute = found.audit.of_leader(answering(LeavesSigned((LEAF,))))
        await execute(CALLER, request)
        (line,) = await found.lines()
        found.file.error = OSError(errno.ENOSPC, "No space left on device")
        with pytest.raises(CommitFailed, match="the leaf was dropped"):
            await execute(CALLER, request)

    assert line.items() >= {"event": "leaf issued", "service": "web", "address": "10.0.0.5:4711"}.items()


async def test_a_jwt_is_written_without_its_text_and_dropped_without_a_required_line(tmp_path: Path) -> None:
    signed, request = JWTSigned(Secret("hush.hush"), "j1", "spiffe://x/web", "k1", 0, 300), SignJWT("web", ("db",))
    async with running_trail(tmp_path, required=True) as found:
        execute = found.audit.of_leader(answering(signed))
        await execute(CALLER, request)
        (line,) = await found.lines()
        found.file.error = OSError(errno.ENOSPC, "No space left on device")
        with pytest.raises(CommitFailed, match="the token was dropped"):
            await execute(CALLER, request)

    assert line.items() >= {"event": "jwt issued", "service": "web", "audiences": ["db"], "id": "j1"}.items()
    assert (line["address"], leaks(json.dumps(line), "hush.hush")) == ("10.0.0.5:4711", [])


async def test_a_new_partner_shows_its_source_services_and_roots() -> None:
    before = CAState(raised_to=HIGHEST_LEVEL)
    command = AddPartner("r-1", 5, 0, partner())

    line = described(command, before, apply(before, command)[0], SecretComparer(KEYRING))
    assert (line["partner"], line["changed"]["services"]) == ("eu.example", [None, ("web",)])
    assert line["changed"].keys() >= {"urls", "roots"}


async def test_leaves_for_keys_of_a_server_are_written_with_their_clients(tmp_path: Path) -> None:
    keys = (ServiceKey("web", b"", None, "10.0.0.5:1"), ServiceKey("db", b"", Secret("t"), "10.0.0.6:2"))
    async with running_trail(tmp_path) as found:
        await found.audit.of_leader(answering(LeavesSigned((LEAF, LEAF))))(Caller(source="ca2"), SignForClients(keys))
        lines = await found.lines()

    origins = [(line["accessor"], line["address"], line["through"]) for line in lines]
    assert origins == [("", "10.0.0.5:1", "ca2"), ("a-1", "10.0.0.6:2", "ca2")]


async def test_a_delivered_key_is_written_once_for_each_certificate_and_caller(tmp_path: Path) -> None:
    async with running_trail(tmp_path) as found:
        callers = [
            CALLER,
            msgspec.structs.replace(CALLER, source="ca2 10.0.0.5:99"),
            msgspec.structs.replace(CALLER, source="ca2 10.0.0.6:1"),
        ]
        for leaf in (LEAF, LEAF, msgspec.structs.replace(LEAF, serial=7)):
            for caller in callers:
                await found.audit.delivering(caller, leaf)
        delivered = [(line["event"], line["serial"], line["address"]) for line in await found.lines()]

    hosts = ("10.0.0.5:4711", "10.0.0.6:1")
    assert delivered == [("key delivered", serial, host) for serial in ("12:34", "07") for host in hosts]


async def test_refusals_are_written_with_their_count(tmp_path: Path) -> None:
    async with running_trail(tmp_path) as found:
        needs = "service:write on web"
        found.audit.refused(Refusal("a-2", "ca3 10.0.0.9:1", "SignLeaves", needs, "Permission denied"), 812)
        (line,) = await found.lines()

    refused = {"accessor": "a-2", "address": "10.0.0.9:1", "through": "ca3", "needs": needs, "count": 812}
    assert {**line, **refused, "event": "refused", "reason": "Permission denied"} == line
    assert (line["operation"], line.keys() & {"permission", "auth_method"}) == ("SignLeaves", set())


async def test_a_change_shows_caller_and_old_and_new_values_but_no_secret(tmp_path: Path) -> None:
    configurations: dict[str, dict[str, object]] = {"r-1": {"LeafCertTTL": "48h"}, "r-2": operator_root("ec-384")}
    async with running_trail(tmp_path) as found:
        node = build_node(FakeLog(), seen=found.audit.of_log)
        execute = found.audit.of_leader(authority_of(node))
        async with running(node):
            first = node.state.active_root
            for request_id, config in configurations.items():
                body = json.dumps({"Provider": "consul", "Config": {"CSRMaxPerSecond": 0, **config}})
                await execute(
                    msgspec.structs.replace(CALLER, request_id=request_id), ChangeConfiguration(body=Secret(body))
                )
        lines = await found.lines()

    assert first is not None
    assert [line["operation"] for line in lines] == [
        "RaiseLevel",
        "Initialize",
        "BeginChange",
        "ActivateRoot",
        "SetConfiguration",
        "BeginChange",
        "ActivateRoot",
    ]
    assert ["accessor" in line for line in lines] == [False, False, False, False, True, True, True]
    assert lines[4]["changed"]["LeafCertTTL"] == ["72h", "48h"]
    assert lines[0]["changed"] == {"level": [1, HIGHEST_LEVEL]}
    rotated = lines[6]["changed"]
    assert rotated["active_root"][0] == first.id != rotated["active_root"][1]
    assert rotated["PrivateKey"] == [None, "<redacted>"]
    assert not leaks(found.path.read_text(), key_pem("ec-384"), ANY_KEY)


async def test_a_change_completed_during_another_request_has_no_caller(tmp_path: Path) -> None:
    async with running_trail(tmp_path) as found:
        node = build_node(FakeLog(), seen=found.audit.of_log)
        async with running(node):
            state = node.state
            assert state.configuration is not None
            configuration = state.configuration
            begun = BeginChange("r-0", 0, configuration.modify_index, state.ca_epoch, configuration.stored)
            await node.log.propose(begun)  # by a leader that died
            body = json.dumps({"Provider": "consul", "Config": {"CSRMaxPerSecond": 0, "LeafCertTTL": "48h"}})
            await found.audit.of_leader(authority_of(node))(CALLER, ChangeConfiguration(body=Secret(body)))
        lines = await found.lines()

    assert [(line["operation"], line["request_id"], line.get("address")) for line in lines[-2:]] == [
        ("ActivateRoot", "r-0", None),
        ("SetConfiguration", "r-1", "10.0.0.5:4711"),
    ]


async def test_every_command_except_routine_is_written_by_its_name() -> None:
    """New commands are written unless they are added to ROUTINE."""
    commands = {each.__name__ for each in get_args(Command)}

    assert commands - {each.__name__ for each in ROUTINE} == {
        "ACLBootstrap",
        "ACLInitialize",
        "AbortChange",
        "ActivateRoot",
        "BeginChange",
        "BeginReturn",
        "BeginRevocation",
        "BeginSteeredRevocation",
        "SteerRevocation",
        "DismissProcesses",
        "EndRevocation",
        "Initialize",
        "DeleteAuthMethod",
        "DeleteBindingRule",
        "DeleteHost",
        "AddBar",
        "DismissHost",
        "MarkDeparture",
        "Readmit",
        "SetNameBar",
        "DeletePolicy",
        "DeleteToken",
        "DistrustRoot",
        "EndCleanup",
        "PruneRoots",
        "DropLinks",
        "RaiseLevel",
        "Reseal",
        "RestoreCommit",
        "SetACLMode",
        "SetAuthMethod",
        "SetBindingRule",
        "SetConfiguration",
        "SetCSR",
        "SetDenied",
        "SetHost",
        "EnsureHost",
        "SetIntermediate",
        "SetOwnIntermediate",
        "SetServiceGrant",
        "SetKeyGrant",
        "RenewService",
        "SetTrial",
        "AddPartner",
        "SetPartnerServices",
        "RemovePartner",
        "RefreshPartner",
        "SetJWTSettings",
        "AddJWTKeys",
        "InitializeWithDomain",
        "SetPendingKey",
        "SetPolicy",
        "SetToken",
    }


async def test_a_change_of_the_acl_mode_shows_both_modes() -> None:
    on, off = (structs.replace(ACLState(), mode=ACLMode(enabled, default_allow=False)) for enabled in (True, False))
    command = SetACLMode("r-1", 0, ACLMode(enabled=False, default_allow=False))

    line = described(
        command, structs.replace(CAState(), acl=on), structs.replace(CAState(), acl=off), SecretComparer(KEYRING)
    )
    assert line["changed"] == {"mode": ['enabled, default policy "deny"', "disabled"]}


async def test_a_private_key_that_a_release_stored_with_an_auth_method_is_never_shown() -> None:
    key, public = key_pem("ec-256"), jwts.public_pem()
    stored, clean = (auth_method(jwt_validation_pub_keys=(text,)) for text in (key + public, jwts.public_pem("ec-384")))
    before, _ = apply(CAState(), SetAuthMethod("r-1", 0, stored, 0))
    command = SetAuthMethod("r-2", 0, clean, before.acl.auth_method("m1").modify_index)

    for shown in (
        described(command, before, apply(before, command)[0], SecretComparer(KEYRING)),
        AuthMethodAnswer.of(stored),
    ):
        assert (key.splitlines()[1] in str(shown), public.splitlines()[1] in str(shown)) == (False, True)


async def test_a_denial_shows_the_service() -> None:
    command = SetDenied("r-1", 0, "old", denied=True)
    after, _ = apply(CAState(), command)

    line = described(command, CAState(), after, SecretComparer(KEYRING))
    assert (line["service"], line["changed"]) == ("old", {"denied": [False, True]})


async def test_a_change_with_an_unknown_outcome_is_marked() -> None:
    command = DeleteToken("r-1", 0, "t-1")

    assert described(command, CAState(), None, SecretComparer(KEYRING)) == {
        "operation": "DeleteToken",
        "token": "t-1",
        "request_id": "r-1",
        "outcome": "unknown",
    }


@pytest.mark.slow
async def test_a_failing_trail_is_shown_and_catches_up(tmp_path: Path) -> None:
    async with running_trail(tmp_path) as found:
        await found.lines()
        found.file.error = OSError(errno.ENOSPC, "No space left on device")
        execute = found.audit.of_leader(answering(LeavesSigned((LEAF,))))
        for _ in range(HELD_MAX + 5):
            await execute(CALLER, SignLeaves(("",)))
        assert await found.lines() == []
        ((code, reason),) = texts(found.audit.faults).items()
        found.file.error = None
        await found.lines()
        lines = await found.lines()
        assert found.audit.faults == ()

    assert (code, "No space left" in reason) == ("AuditFailed", True)
    assert [line["event"] for line in lines] == ["leaf issued"] * HELD_MAX + ["records lost"]
    assert lines[-1]["count"] == 5


async def test_a_hanging_disk_is_shown(tmp_path: Path) -> None:
    class HangingFile(AuditFile):
        free = threading.Event()

        def write(self, records: list[bytes]) -> None:
            assert self.free.wait(HANG_LIMIT)
            super().write(records)

    clock, worker = ManualClock(), ThreadWorkers(1)
    file = HangingFile(str(tmp_path / "audit.log"), server="ca1", keys=AuditKeys(KEYRING), clock=clock)
    trail = Trail(file, workers=worker, clock=clock, required=True)
    task = asyncio.get_running_loop().create_task(trail.run())
    trail.write("test")
    await clock.advance(STALLED)
    with pytest.raises(Unavailable, match="the disk hangs"):
        await trail.written()

    file.free.set()
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert await trail.close()
    worker.close()
    assert len((tmp_path / "audit.log").read_text().splitlines()) == 2


async def test_no_leaf_and_no_key_is_delivered_without_a_required_line(tmp_path: Path) -> None:
    async with running_trail(tmp_path, required=True) as found:
        execute = found.audit.of_leader(answering(LeavesSigned((LEAF,))))
        await execute(CALLER, SignLeaves(("",)))
        assert len(found.path.read_text().splitlines()) == 2, "the line is there before the leaf is"
        found.file.error = OSError(errno.ENOSPC, "No space left on device")
        with pytest.raises(CommitFailed, match="dropped after it was signed: the audit trail is not written"):
            await execute(CALLER, SignLeaves(("",)))
        with pytest.raises(Unavailable, match="the audit trail is not written"):
            await found.audit.delivering(CALLER, LEAF)
        node = build_node(FakeLog(), seen=found.audit.of_log)
        async with running(node):
            with pytest.raises(CommitFailed, match="not committed: the audit trail is not written"):
                await node.sign("web")
            assert node.state.ledger.leaf_count == 0
        found.file.error = None
        await found.lines()
        await found.audit.delivering(CALLER, LEAF)


async def test_leadership_moves_on_while_required_lines_cannot_be_written(tmp_path: Path) -> None:
    log, chosen = FakeLog("n2"), []
    log.links = {"n1": True, "n3": False, "n4": True}

    async def hand_over(to: str) -> bool:
        chosen.append(to)
        return True

    async with running_trail(tmp_path, required=True) as found:
        await found.lines()
        watching = asyncio.get_running_loop().create_task(found.audit.watch(log, found.clock, hand_over))
        await found.clock.advance(60)
        assert not chosen
        found.file.error = OSError(errno.EIO, "Input/output error")
        found.trail.write("test")
        await found.clock.advance(60)
        assert set(chosen) == {"n4"}
        watching.cancel()


async def test_the_last_lines_are_written_at_the_end(tmp_path: Path) -> None:
    worker = ThreadWorkers(1)
    file = AuditFile(str(tmp_path / "audit.log"), server="ca1", keys=AuditKeys(KEYRING), clock=SystemClock())
    trail = Trail(file, workers=worker, clock=SystemClock())
    task = asyncio.get_running_loop().create_task(trail.run())
    for _ in range(3):
        trail.write("test")
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)

    assert await trail.close()
    worker.close()
    assert len((tmp_path / "audit.log").read_text().splitlines()) == 4
