"""The children that load the module, with SoftHSM: keys in the token, wrong PINs, and modules that hang or crash."""

import asyncio
import contextlib
from pathlib import Path

import pytest
import pytest_asyncio

from caserver.errors import InvalidConfig, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.providers.pkcs11.device import Device
from caserver.server.providers.pkcs11.pin import REFUSED_FILE, UNANSWERED_FILE
from caserver.server.state.stored.model import KeyName
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.judges.leaks import leaks
from tests.testkit.programs import softhsm
from tests.testkit.programs.vault import now
from tests.testkit.rigs.hsm import NAME, made, provider
from tests.testkit.rigs.nodes import operator_root

pytestmark = pytest.mark.program


@pytest.fixture
def hsm(tmp_path):
    softhsm.require()
    return softhsm.SoftHSM(tmp_path / "hsm")


@pytest.fixture
def access(hsm):
    return hsm.access("n1", faulty=True)


@pytest_asyncio.fixture
async def start(access, tmp_path):
    """Return a function that starts the server anew, and returns its module."""
    async with contextlib.AsyncExitStack() as stack:

        def started(**options):
            module = access.processes(**{"data_dir": tmp_path, **options})
            stack.push_async_callback(module.close)
            return module

        yield started


def children(access):
    """Return the environment of each process that has loaded the module."""
    found = {}
    for each in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            if f"FAULTS={access.directory}\0".encode() in (environ := each.read_bytes()):
                found[int(each.parent.name)] = environ
    return found


async def test_a_key_is_made_once_only_signs_and_cannot_leave(hsm, start):
    assert await made(Device(start())) == await made(Device(start()))

    shown = hsm.tool("--list-objects", "--type", "privkey")
    assert hsm.labels() == [NAME.label]
    assert "Usage:      sign\n" in shown
    assert "sensitive, always sensitive, never extractable" in shown


async def test_a_foreign_key_with_the_same_label_is_neither_used_nor_destroyed(hsm, start):
    hsm.generate(NAME.label)
    before, device = hsm.tool("--list-objects"), Device(start())
    key = await made(device)
    await device.check(*key)
    await device.destroy(KeyName("pkcs11", NAME.label))  # not as a made one
    assert hsm.labels() == [NAME.label] * 2

    assert [await device.destroy(NAME) for _ in range(2)] == [True, False]

    assert hsm.tool("--list-objects") == before
    with pytest.raises(ProviderUnavailable, match="has another key with the label"):
        await device.check(*key)


@pytest.mark.parametrize(("key_type", "expected"), [("EC:secp521r1", ("ec", 521)), ("rsa:2048", ("rsa", 2048))])
async def test_a_key_of_another_tool_is_adopted_by_its_label(hsm, start, key_type, expected):
    hsm.generate("mesh root", key_type)

    prepared = await provider(start(), key_label="mesh root").prepare(now=now(), epoch=1)

    facts = describe(prepared.root_pem)
    assert ((facts.key_type, facts.key_bits), prepared.warnings, prepared.signing_key) == (expected, (), None)


async def test_a_certificate_finds_its_key_without_a_public_one_and_among_others(hsm, start):
    root, module = operator_root("ec-384", start=now()), start()
    hsm.put("root", root["PrivateKey"], "02", "--extractable")
    with pytest.raises(InvalidConfig, match="public key is unknown"):
        await provider(module, key_label="root").inspect()
    hsm.generate("root", key_id="03")
    hsm.generate("root", key_id="04")
    with pytest.raises(InvalidConfig, match="names 2 keys"):
        await provider(module, key_label="root").inspect()

    prepared = await provider(module, key_label="root", root_cert=root["RootCert"]).prepare(now=now(), epoch=1)

    assert prepared.root_pem == root["RootCert"]
    assert "allows the export" in prepared.warnings[0]


async def test_a_wrong_pin_is_tried_once_until_its_file_changes(access, start, tmp_path):
    pin_file = access.settings.pin_file
    for number, text in enumerate(("wrong-4711", "wrong-4711\r\n", "wrong-4711")):  # also across restarts
        pin_file.write_text(text)
        device = Device(start())
        errors = await asyncio.gather(*(device.check("", b"") for _ in range(2 - bool(number))), return_exceptions=True)
        assert all("refused the PIN" in each.detail for each in errors)
    record = tmp_path / REFUSED_FILE
    assert (access.logins, record.stat().st_mode & 0o777) == (1, 0o600)
    assert not leaks(record.read_bytes() + errors[0].detail.encode(), "wrong-4711")

    pin_file.write_text("other-4711")  # which is never tried
    access.take_away()
    with pytest.raises(ProviderUnavailable, match="does not start"):
        await device.check("", b"")
    access.give()
    pin_file.write_text("wrong-4711")
    with pytest.raises(ProviderUnavailable, match="refused the PIN"):
        await device.check("", b"")
    assert access.logins == 1

    record.unlink()
    with pytest.raises(ProviderUnavailable, match="refused the PIN"):
        await device.check("", b"")
    pin_file.write_bytes(f" {softhsm.PIN}\r\n".encode("utf-16"))
    await device.check("", b"")

    assert (access.logins, record.exists()) == (3, False)


async def test_a_wrong_pin_is_remembered_without_a_disk(access, start, tmp_path):
    access.settings.pin_file.write_text("wrong-4711")
    device = Device(start(data_dir=tmp_path / "absent"))

    for _ in range(2):
        with pytest.raises(ProviderUnavailable, match="restart this server"):
            await device.check("", b"")

    assert access.logins == 1


@pytest.mark.parametrize(("text", "fault"), [("\n", "it is empty"), ("pin-4711\nmore\n", "several lines")])
async def test_a_file_that_is_no_pin_costs_no_attempt(access, start, text, fault):
    access.settings.pin_file.write_text(text)

    with pytest.raises(ProviderUnavailable, match=f"pin_file: .*{fault}"):
        await Device(start()).check("", b"")

    assert access.logins == 0


@pytest.mark.parametrize(("flag", "fault"), [("final-try", "one more wrong PIN would lock"), ("locked", "is locked")])
async def test_no_server_spends_the_last_attempt(access, start, flag, fault):
    device = Device(start())
    await device.check("", b"")  # the PIN of the token may have changed since
    access.fault(flag)

    with pytest.raises(ProviderUnavailable, match=fault):
        await device.check("", b"")

    assert access.logins == 1


@pytest.mark.parametrize("is_right", [True, False])
async def test_a_login_without_an_answer_is_repeated_unless_the_token_has_counted_it(access, start, tmp_path, is_right):
    access.settings.pin_file.write_text(softhsm.PIN if is_right else "wrong-4711")
    access.fault("crash-in-login")
    with pytest.raises(ProviderUnavailable, match="crashed"):
        await Device(start()).check("", b"")
    access.fault("crash-in-login", is_on=False)

    for _ in range(2):
        with contextlib.nullcontext() if is_right else pytest.raises(ProviderUnavailable, match="counted a wrong PIN"):
            await Device(start()).check("", b"")

    assert access.logins == (3 if is_right else 1)
    if not is_right:
        access.settings.pin_file.write_text(softhsm.PIN)
        with pytest.raises(ProviderUnavailable, match=f"then remove {tmp_path / UNANSWERED_FILE}"):
            await Device(start()).check("", b"")
        (tmp_path / UNANSWERED_FILE).unlink()
        await Device(start()).check("", b"")


async def test_after_a_crash_a_new_child_signs(access, start):
    device = Device(start())
    key = await made(device)
    await device.check(*key)
    access.fault("session-ends")
    await device.check(*key)  # the caller does not notice

    access.fault("crash")
    with pytest.raises(ProviderUnavailable, match=r"the module has crashed \(Segmentation fault\)"):
        await device.check(*key)
    access.fault("crash", is_on=False)

    await device.check(*key)


async def test_a_child_that_hangs_is_killed_and_all_its_callers_are_told(access, start):
    clock = ManualClock()
    module = start(clock=clock, environ={"CASERVER_CLUSTER_SECRET": "hidden", "VAULT_TOKEN": "hidden"})
    device = Device(module)
    key = await made(device)
    await device.check(*key)
    logins = access.logins
    await clock.advance(3)  # since the key was made
    assert all(b"hidden" not in environ for environ in children(access).values())
    access.fault("hang")

    calls = asyncio.gather(*(device.check(*key) for _ in range(3)), return_exceptions=True)
    await clock.advance(3)

    late = "the module gave no answer within 3 s (connect.pkcs11.sign_timeout)"
    assert [each.detail for each in await calls] == [late] * 3
    assert access.logins == logins
    access.fault("hang", is_on=False)
    await device.check(*key)
    await module.close()
    assert not children(access)


async def test_a_token_that_is_taken_away_works_again_when_it_is_back(access, start):
    device = Device(start())
    key = await made(device)
    await device.check(*key)

    access.take_away()
    with pytest.raises(ProviderUnavailable, match="does not start"):
        await device.check(*key)
    access.give()

    await device.check(*key)


async def test_a_server_without_settings_names_them():
    with pytest.raises(ProviderUnavailable, match=r"add connect \{ pkcs11"):
        await Device(None).check("", b"")
    with pytest.raises(InvalidConfig, match=r"add connect \{ pkcs11"):
        await provider(None).inspect()
