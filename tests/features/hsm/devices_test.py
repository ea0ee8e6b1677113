"""Real modules: their keys, the keys of other tools, dry runs, and the reasons in errors."""

import hashlib
import os
import pwd
import shutil
import sqlite3
from contextlib import closing

import pytest
import pytest_asyncio

from caserver.errors import InvalidConfig, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.providers.pkcs11.device import Device
from caserver.server.providers.pkcs11.pin import REFUSED_FILE
from tests.testkit.programs import softhsm, tokens
from tests.testkit.programs.vault import now
from tests.testkit.rigs.hsm import NAME, made, provider
from tests.testkit.rigs.nodes import CLUSTER_ID

pytestmark = pytest.mark.program
on_each_module = pytest.mark.parametrize("hsm", tokens.KINDS, indirect=True)


@pytest.fixture
def hsm(request, tmp_path):
    with tokens.started(getattr(request, "param", "softhsm"), tmp_path / "hsm") as token:
        yield token


@pytest.fixture
def access(hsm):
    return hsm.access("n1", faulty=True)


@pytest_asyncio.fixture
async def module(access, tmp_path):
    yield (started := access.processes(data_dir=tmp_path))
    await started.close()


@on_each_module
async def test_a_key_is_made_protected_used_and_destroyed(hsm, module):
    device = Device(module)
    await device.check(*await made(device))

    assert hsm.protections() == [(NAME.label, ["sensitive", "always sensitive", "never extractable", "local"])]
    assert "Usage:      sign\n" in hsm.tool("--list-objects", "--type", "privkey")
    assert await device.destroy(NAME)
    assert (hsm.labels(), hsm.labels("pubkey")) == ([], [])


@pytest.mark.parametrize("hsm", ["tpm2"], indirect=True)
@pytest.mark.parametrize("lock", ["DEFERRED", "EXCLUSIVE"])
async def test_a_key_never_counts_as_gone_while_another_program_locks_the_token(hsm, module, lock):
    device = Device(module)
    await made(device)

    with closing(sqlite3.connect(hsm.tokens / "tpm2_pkcs11.sqlite3")) as database:
        database.execute(f"BEGIN {lock}")
        database.execute("SELECT * FROM tobjects").fetchall()
        with pytest.raises(ProviderUnavailable):
            await device.destroy(NAME)

    assert await device.destroy(NAME)
    assert (hsm.labels(), hsm.labels("pubkey")) == ([], [])


@on_each_module
async def test_a_trial_leaves_nothing_and_removes_what_an_earlier_one_has_left(hsm, access, module):
    device = Device(module)
    access.fault("no-destroy")
    async with device.trial(CLUSTER_ID, "ec", 256) as left:
        pass
    assert [f"the key {each} of this dry run is still" in left.warnings[0] for each in hsm.labels()] == [True]
    async with device.trial(CLUSTER_ID, "ec", 256) as again:  # a rotation would work, too
        pass
    assert (len(again.warnings), len(hsm.labels())) == (1, 1)
    access.fault("no-destroy", is_on=False)

    async with device.trial(CLUSTER_ID, "ec", 384) as key:
        await device.check(key.label, key.public_key)

    assert (key.public_key != left.public_key, key.warnings, hsm.labels(), hsm.labels("pubkey")) == (True, [], [], [])


@pytest.mark.parametrize("hsm", ["tpm2"], indirect=True)
async def test_a_key_that_a_tpm_cannot_make_is_refused_with_its_reason(hsm, module):
    with pytest.raises(
        ProviderUnavailable, match=r"^n1: .*cannot make a key of the type rsa with 4096 bits.*printed: ERROR"
    ):
        async with Device(module, "n1").trial(CLUSTER_ID, "rsa", 4096):
            pass

    assert hsm.labels() == []


@pytest.mark.parametrize(
    ("printed", "ending"),
    [
        ("first\nthe partition is full\x1b[2J\n\n", "); the module printed: the partition is full"),
        ("", "KeyLabel"),  # not the line of the login
        (f"{'.' * 195}{softhsm.PIN}", "KeyLabel"),
        (f"pin = {softhsm.PIN.encode().hex(' ').upper()}", "KeyLabel"),
    ],
)
async def test_an_error_has_the_last_line_of_its_job_and_never_the_pin(access, module, printed, ending):
    (access.directory / "no-keys").write_text(printed)

    with pytest.raises(ProviderUnavailable) as caught:
        await made(Device(module))

    detail = caught.value.detail
    assert (ending in detail, "printed" in detail, "\x1b" in detail) == (True, "printed" in ending, False)


@pytest.mark.parametrize("environ", [{}, {"INVOCATION_ID": "1"}])
@pytest.mark.parametrize("problem", ["does not start", "is missing; the module has: none"])
async def test_a_module_without_a_token_names_the_usual_causes(access, environ, problem):
    access.take_away()
    if "missing" in problem:
        (access.directory / "tokens").mkdir()

    module = access.processes(environ=environ)

    with pytest.raises(ProviderUnavailable, match=f"^n1: .*{problem}") as caught:
        await Device(module, "n1").check("", b"")
    await module.close()

    assert f"user {pwd.getpwuid(os.geteuid()).pw_name} has the permissions" in caught.value.detail
    assert ("systemd's sandbox" in caught.value.detail) == bool(environ)


async def test_a_token_that_would_export_a_new_key_gets_a_warning(access, module):
    access.fault("exports")

    async with Device(module).trial(CLUSTER_ID, "ec", 256) as key:
        pass

    assert "allows the export" in key.warnings[0]
    assert (await Device(module).create(NAME, "ec", 256)).warnings == tuple(key.warnings)


async def test_a_key_that_asks_for_the_pin_at_each_signature_is_named(hsm, module):
    hsm.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "root", "--usage-sign", "--always-auth")

    with pytest.raises(ProviderUnavailable, match="asks for the PIN at each signature"):
        await provider(module, key_label="root").inspect()


async def test_a_p384_key_that_takes_only_48_bytes_signs_with_sha256(hsm, access, module):
    hsm.generate("root", "EC:secp384r1")
    access.fault("only-48")

    (found,) = await Device(module).find("root", ())

    assert found.public_key  # it has verified a signature with SHA-256


async def test_a_key_of_keytool_is_found_by_the_label_of_its_certificate(hsm, module, tmp_path):
    if not (keytool := shutil.which("keytool")):
        pytest.skip("needs Java")
    slot = int(hsm.run("softhsm2-util", "--show-slots").split()[3])
    (settings := tmp_path / "java.cfg").write_text(f"name = hsm\nlibrary = {hsm.module}\nslot = {slot}\n")
    store = (
        "-keystore",
        "NONE",
        "-storetype",
        "PKCS11",
        "-storepass",
        hsm.pin,
        "-addprovider",
        "SunPKCS11",
        "-providerArg",
        settings,
    )
    key = ("-genkeypair", "-alias", "java", "-keyalg", "EC", "-groupname", "secp256r1", "-dname", "CN=Java")
    authority = ("-ext", "bc:c", "-ext", "ku:c=keyCertSign,cRLSign", "-validity", "3650", "-startdate", "-1d")
    hsm.run(keytool, *key, *authority, *store)
    root = hsm.run(keytool, "-exportcert", "-rfc", "-alias", "java", *store)

    config = {"key_label": "java", "root_cert": root, "allow_root_cert_without_uri": True}
    prepared = await provider(module, **config).prepare(now=now(), epoch=1)

    assert describe(prepared.root_pem).id == describe(root).id


async def test_a_certificate_gives_no_second_name_to_a_key_with_a_label(hsm, module, tmp_path):
    hsm.generate("root", key_id="07")
    (file := tmp_path / "root.crt").write_text(
        (await provider(module, key_label="root").prepare(now=now(), epoch=1)).root_pem
    )
    hsm.tool("--write-object", file, "--type", "cert", "--label", "alias", "--id", "07")

    with pytest.raises(InvalidConfig, match="names no private key"):
        await provider(module, key_label="alias").inspect()


async def test_the_id_of_a_key_is_told_from_a_label(hsm, module):
    hsm.generate("", key_id="0a1b")
    hsm.generate("", key_id=b"mesh-key".hex())
    hsm.generate("root", key_id="07")

    for key_id in ("0a1b", "0A:1B", "0xa1b", "%0a%1b", "mesh-key"):
        with pytest.raises(
            InvalidConfig, match=f'KeyLabel: "{key_id}" is the ID of a key without a label.*--set-label'
        ):
            await provider(module, key_label=key_id).inspect()
    with pytest.raises(InvalidConfig, match='is the ID of a key, not its label; give the label "root"'):
        await provider(module, key_label="07").inspect()
    with pytest.raises(InvalidConfig, match="names no private key"):
        await provider(module, key_label="08").inspect()


async def test_a_wrong_pin_that_release_030_has_stored_is_not_tried(access, module, tmp_path):
    access.settings.pin_file.write_text("wrong-4711")
    salt = bytes(16)
    (tmp_path / REFUSED_FILE).write_bytes(
        salt + hashlib.scrypt(b"mesh\nwrong-4711", salt=salt, n=2**14, r=8, p=1, dklen=16)
    )

    with pytest.raises(ProviderUnavailable, match="refused the PIN"):
        await Device(module).check("", b"")

    assert access.logins == 0
