from __future__ import annotations

import os
import shutil
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12
from msgspec.structs import replace

from caserver.host.workload.files import is_applied, read_files, remove_versions, set_applied
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.identities import Host
from tests.testkit.host import identity_files
from tests.testkit.host.identity_files import identity, write

host = identity_files.host
web = identity_files.web

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to other users")


def names(web: Workload) -> set[str]:
    assert web.directory is not None
    return {each.name for each in web.directory.iterdir()}


def test_files_work_with_openssl_and_survive_a_restart(web: Workload, host: Host) -> None:
    version = write(web, host)
    context = ssl.create_default_context(cafile=version / "roots.pem")
    context.load_cert_chain(version / "cert.pem", version / "key.pem")
    context.load_cert_chain(version / "combined.pem")

    assert read_files(web) == identity(host)
    assert {each.name: each.stat().st_mode & 0o777 for each in version.iterdir()} == {
        "cert.pem": 0o644,
        "key.pem": 0o600,
        "roots.pem": 0o644,
        "combined.pem": 0o600,
    }


def test_equal_files_are_not_written_again(web: Workload, host: Host) -> None:
    first = write(web, host)

    assert write(web, host) == first
    assert write(replace(web, key_mode=0o640), host) != first


def test_one_rename_exchanges_all_files(web: Workload, host: Host) -> None:
    first = write(web, host)
    before = identity(host)
    host.renew("web")
    second = write(web, host)

    assert (first / "key.pem").exists()  # for a reader that has resolved the link
    assert before != identity(host) == read_files(web)
    host.renew("web")
    third = write(web, host)
    assert not first.exists()
    assert second.exists()
    links = {"cert.pem", "key.pem", "roots.pem", "combined.pem", "current", ".caserver-revision"}
    assert names(web) == {*links, second.name, third.name}


def test_old_versions_make_room_before_a_new_one_is_written(web, host):
    first = write(web, host)
    host.renew("web")
    second = write(web, host)
    host.renew("web")
    (web.directory / ".caserver-draft").touch()  # the write fails, as on a full disk

    with pytest.raises(FileExistsError):
        write(web, host)

    assert (first.exists(), (web.directory / "current/key.pem").resolve(strict=True).parent) == (False, second)


def test_the_newest_version_stays_behind_a_link_that_somebody_made_absolute(web, host):
    version, current = write(web, host), web.directory / "current"
    current.unlink()
    current.symlink_to(version)

    remove_versions(web, ())

    assert read_files(web) == identity(host)


def test_files_of_another_tool_are_set_aside(web: Workload, host: Host) -> None:
    assert web.directory is not None
    web.directory.mkdir(parents=True)
    (web.directory / "cert.pem").write_text("old")
    (web.directory / "notes.txt").write_text("mine")
    write(web, host)

    assert (web.directory / "cert.pem").read_text() == identity(host)[0].chain_pem
    assert (web.directory / "notes.txt").read_text() == "mine"
    assert (web.directory / "cert.pem.kept-1").read_text() == "old"


@pytest.mark.parametrize("damage", ["missing", "garbage", "other key", "other service"])
def test_files_that_do_not_belong_together_are_ignored(web: Workload, host: Host, damage: str) -> None:
    version = write(web, host)
    if damage == "missing":
        (version / "key.pem").unlink()
    elif damage == "garbage":
        (version / "cert.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    elif damage == "other key":
        shutil.copy(Path(__file__).parents[3] / "testkit/keys/ec-256.pem", version / "key.pem")
    else:
        web = replace(web, service="db")

    assert read_files(web) is None


def test_java_gets_a_keystore_and_a_truststore(web: Workload, host: Host, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("changeit\n")
    version = write(replace(web, pkcs12_password_file=password), host)
    stored = pkcs12.load_pkcs12((version / "keystore.p12").read_bytes(), b"changeit")
    trusted = pkcs12.load_pkcs12((version / "truststore.p12").read_bytes(), b"changeit")

    assert stored.cert is not None
    assert stored.cert.friendly_name == b"web"
    assert stored.key is not None
    assert len(trusted.additional_certs) == 1
    assert write(replace(web, pkcs12_password_file=password), host) == version
    password.write_text("changed\n")
    assert write(replace(web, pkcs12_password_file=password), host) != version
    write(web, host)
    assert not any(name.endswith(".p12") for name in names(web))


def test_a_version_remembers_that_its_command_succeeded(web: Workload, host: Host) -> None:
    version = write(web, host)
    assert not is_applied(version.parent, version.name)
    set_applied(version.parent, version.name)
    assert is_applied(version.parent, write(web, host).name)
    host.renew("web")
    assert not is_applied(version.parent, write(web, host).name)


@needs_root
def test_files_belong_to_the_user_of_the_service(web: Workload, host: Host) -> None:
    web = replace(web, user=1001, group=1002, key_mode=0o640)
    version = write(web, host)
    found = [(version / name).stat() for name in ("key.pem", "cert.pem")]

    assert [(each.st_uid, each.st_gid, each.st_mode & 0o777) for each in found] == [
        (1001, 1002, 0o640),
        (1001, 1002, 0o644),
    ]
    assert version.stat().st_uid == 0
    assert write(web, host) == version
    assert write(replace(web, user=1003), host) != version


def test_a_missing_link_is_restored(web: Workload, host: Host) -> None:
    version = write(web, host)
    (version.parent / "cert.pem").unlink()

    assert write(web, host) == version
    assert (version.parent / "cert.pem").exists()


def test_a_service_cannot_block_the_agent_with_a_pipe(web: Workload, host: Host) -> None:
    version = write(web, host)
    (version / "key.pem").unlink()
    os.mkfifo(version / "key.pem", 0o600)

    assert read_files(web) is None
    assert write(web, host) == version


@needs_root
def test_a_service_cannot_lead_the_agent_to_the_files_of_others(tmp_path: Path, host: Host) -> None:
    home, others = tmp_path / "home", tmp_path / "others"
    others.mkdir()
    home.mkdir()
    os.chown(home, 1001, 1001)
    (home / "tls").symlink_to(others)
    with pytest.raises(OSError, match="tls"):
        write(Workload("web", 1001, directory=home / "tls"), host)

    assert not any(others.iterdir())
    assert write(Workload("web", 1001, directory=home / "own" / "tls"), host).exists()


@pytest.mark.slow
def test_services_create_their_common_parent_at_the_same_time(tmp_path: Path, host: Host) -> None:
    with ThreadPoolExecutor(8) as pool:
        for number in range(30):
            services = [Workload("web", directory=tmp_path / f"{number}/{each}") for each in range(8)]
            assert all(pool.map(lambda web: write(web, host).exists(), services))


def test_a_copy_that_has_followed_the_links_is_repaired(web: Workload, host: Host, tmp_path: Path) -> None:
    set_applied(web.directory, write(web, host).name)
    copy = replace(web, directory=tmp_path / "restored")
    # cp exits with 1, because it skips the links that only hold a value.
    subprocess.run(["cp", "-rL", web.directory, copy.directory], check=False)
    host.renew("web")

    version = write(copy, host).name
    set_applied(copy.directory, version)

    assert (read_files(copy), is_applied(copy.directory, version)) == (identity(host), True)
