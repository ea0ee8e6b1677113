"""The agent replaces and deletes only what it has written, and sets everything else aside."""

import os
import shutil

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, pkcs12
from msgspec.structs import replace

from caserver.client.host_keys import adopt, new_key, plain_key
from caserver.client.state_file import read_state, write_state
from caserver.common.environment import SystemEntropy
from caserver.host.workload.files import opened, read_files, remove_versions, write_files
from caserver.pki.certificates import read_all
from caserver.pki.keys import load_private_key, sec1_pem
from tests.testkit.builders import mesh
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.users import believing_to_be
from tests.testkit.host import identity_files
from tests.testkit.host.identity_files import KNOWN, identity, write
from tests.testkit.keys import key_pem

host, web = identity_files.host, identity_files.web
OWN_KEY, OWN_ROOT = key_pem("ec-384"), mesh.root("ec-384")


def kept(directory):
    """Return the texts of all files that were set aside."""
    found = (each for top in directory.glob("*.kept-*") for each in (top, *top.rglob("*")) if each.is_file())
    return {str(each.relative_to(directory)): each.read_text(errors="replace") for each in found}


def renew(web, host, times=2):
    for _ in range(times):
        host.renew("web")
        write(web, host)


def test_a_key_of_the_operator_is_set_aside_beside_earlier_ones_and_stays_private(web, host, caplog):
    web.directory.mkdir(parents=True)
    for text in (OWN_KEY, "second"):
        (web.directory / "key.pem").unlink(missing_ok=True)
        (web.directory / "key.pem").touch(0o600)
        (web.directory / "key.pem").write_text(text)
        write(web, host)
    renew(web, host)

    assert kept(web.directory) == {"key.pem.kept-1": OWN_KEY, "key.pem.kept-2": "second"}
    assert (web.directory / "key.pem.kept-1").stat().st_mode & 0o777 == 0o600
    assert (web.directory / "key.pem").read_text() == identity(host)[0].key.reveal()
    assert f"set {web.directory}/key.pem aside as key.pem.kept-1" in caplog.text


def test_links_and_directories_of_the_operator_stay(web, host):
    for name in ("release", ".caserver-backup", "roots.pem"):
        (web.directory / name).mkdir(parents=True)
        (web.directory / name / "file").write_text(name)
    (web.directory / "current").symlink_to("release")
    (web.directory / "cert.pem").symlink_to("release/file")

    renew(web, host, 3)

    assert read_files(web) == identity(host)
    assert [str((web.directory / f"{name}.kept-1").readlink()) for name in ("current", "cert.pem")] == [
        "release",
        "release/file",
    ]
    assert all((web.directory / name / "file").exists() for name in ("release", ".caserver-backup", "roots.pem.kept-1"))


@pytest.mark.parametrize("is_of_this_ca", [True, False])
def test_files_of_the_command_for_a_leaf_are_replaced_if_this_ca_issued_them(web, host, is_of_this_ca):
    other = Host()
    other.add_root()
    other.renew("web")
    other.shorten()
    leaf, bundle = identity(host if is_of_this_ca else other)
    texts = {"cert.pem": leaf.chain_pem, "key.pem": sec1_pem(load_private_key(leaf.key)), "roots.pem": bundle.pem}
    web.directory.mkdir(parents=True)
    for name, text in texts.items():
        (web.directory / name).write_text(text)

    renew(web, host, 1)

    assert kept(web.directory) == ({} if is_of_this_ca else {f"{name}.kept-1": text for name, text in texts.items()})


@pytest.mark.parametrize(
    ("name", "text"),
    [("key.pem", OWN_KEY), ("roots.pem", OWN_ROOT), ("federated/own.test.pem", OWN_ROOT), ("dh.pem", "parameters")],
    ids=lambda each: each[:12],
)
@pytest.mark.parametrize("is_repair", [True, False])
def test_a_file_that_was_written_through_a_link_survives_its_version(web, host, name, text, is_repair):
    write(web, host)
    (web.directory / "current" / name).parent.mkdir(exist_ok=True)
    (web.directory / "current" / name).write_text(text)

    if is_repair:
        write(web, host)
    renew(web, host)

    assert kept(web.directory) == {f"current.kept-1/{name}": text}
    assert read_files(web) == identity(host)


@pytest.mark.parametrize("name", ["key.pem", "combined.pem", "current/key.sec1", "current/haproxy.pem"])
def test_copies_that_a_command_makes_of_each_key_do_not_pile_up(web, host, name):
    for _ in range(3):
        renew(web, host, 1)
        text = (web.directory / ("key.pem" if "key" in name else "combined.pem")).read_text()
        (web.directory / name).unlink(missing_ok=True)  # as `sed -i`, `install` and `mv` do
        (web.directory / name).write_text(text)
    (web.directory / name).write_text(text + OWN_KEY)
    renew(web, host)

    assert [*kept(web.directory).values()] == [text + OWN_KEY]


@pytest.mark.slow
def test_own_versions_go_after_the_settings_and_the_roots_have_changed(web, host, tmp_path, caplog):
    (password := tmp_path / "password").write_text("first")
    partners = [replace(identity(host)[1], trust_domain=name) for name in ("a", "a-b")]
    write_files(web, web.directory, *identity(host), "", tuple(partners))
    write(replace(web, pkcs12_password_file=password), host)
    password.write_text("the second")
    write(replace(web, pkcs12_password_file=password, key_mode=0o640), host)
    write(web, host)
    renew(web, host, 1)
    host.add_root()
    host.withdraw()
    renew(web, host, 3)
    remove_versions(web, ())

    assert (kept(web.directory), caplog.text) == ({}, "")
    assert len([each for each in web.directory.iterdir() if each.is_dir() and not each.is_symlink()]) == 1


def test_a_key_with_another_mode_goes_after_its_root_is_gone(web, host):
    (write(web, host) / "key.pem").chmod(0o640)
    host.add_root()
    host.withdraw()

    renew(web, host)

    assert not any("PRIVATE KEY" in each for each in kept(web.directory).values())


def test_a_link_with_the_name_of_a_version_leads_to_no_deletion(web, host, tmp_path):
    other = write(replace(web, directory=tmp_path / "other"), host)
    (other / "notes").write_text("text")
    before = sorted(other.iterdir())
    web.directory.mkdir(parents=True)
    (web.directory / other.name).symlink_to(other)

    renew(web, host)

    assert sorted(other.iterdir()) == before


def test_a_truststore_that_the_operator_has_changed_is_kept(web, host, tmp_path):
    (password := tmp_path / "password").write_text("changeit")
    web = replace(web, pkcs12_password_file=password)
    write(web, host)
    roots = [pkcs12.PKCS12Certificate(each, b"own") for each in read_all(OWN_ROOT)]
    (web.directory / "truststore.p12").write_bytes(
        pkcs12.serialize_java_truststore(roots, BestAvailableEncryption(b"changeit"))
    )

    renew(web, host)

    assert [*kept(web.directory)] == ["current.kept-1/truststore.p12"]


def test_a_copy_without_links_works(web, host, tmp_path):
    write(web, host)
    copy = replace(web, directory=tmp_path / "copy")
    shutil.copytree(web.directory, copy.directory, ignore=shutil.ignore_patterns(".caserver-revision"))

    renew(copy, host)

    assert read_files(copy) == identity(host)
    assert {name.partition("/")[0] for name in kept(copy.directory)} == {"current.kept-1"}


@pytest.mark.parametrize(
    ("text", "is_own"),
    [(OWN_KEY, False), ("{}", False), ('{"version":0,"bundle":{"tr', True), ("", True)],
    ids=["key", "json", "cut off", "empty"],
)
def test_the_state_file_replaces_only_a_state_file(tmp_path, text, is_own):
    (tmp_path / "state").write_text(text)

    write_state(tmp_path / "state", KNOWN)

    assert read_state(tmp_path / "state").bundle == KNOWN.bundle
    assert kept(tmp_path) == ({} if is_own else {"state.kept-1": text})


@pytest.mark.parametrize(("name", "is_own"), [("host.key", True), ("host.key", False), ("tls.key", False)])
def test_a_join_replaces_only_the_key_of_a_host(tmp_path, name, is_own):
    former = plain_key(tmp_path / name, SystemEntropy()).text.reveal()

    for token in ("first", "second"):
        adopt(tmp_path / name, new_key(tmp_path / name, token, SystemEntropy()), had_joined=is_own)

    assert kept(tmp_path) == ({} if is_own else {f"{name}.kept-1": former})


def test_a_link_that_is_not_followed_is_named_with_the_reason(tmp_path):
    if os.geteuid() == 0:
        os.chown(tmp_path, 4711, 4711)
    (tmp_path / "real").mkdir()
    (tmp_path / "tls").symlink_to("real")
    reason = f"{tmp_path}/tls is a link in the directory of another user"

    with believing_to_be(tmp_path.stat().st_uid + 1), pytest.raises(OSError, match=reason), opened(tmp_path / "tls"):
        pass
