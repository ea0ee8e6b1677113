"""``caserver init -restore`` writes the folders of a cluster that continues a lost one, or nothing."""

import io
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.node.archive import Making, read
from tests.testkit.builders.archives import CONSULS
from tests.testkit.cli.init_folders import contents, initialized, loaded
from tests.testkit.processes.cluster import keygen
from tests.testkit.rigs.backup_schedule import started

SERVERS = ("new1=192.0.2.11", "new2=192.0.2.12", "new3=192.0.2.13")


async def save(directory, name, **acl):
    keyring = Keyring([decode_secret((directory / "lost/ca1/cluster_secret").read_text().strip())])
    async with started(None, keyring=keyring, datacenter="east", acl=ACLSettings(enabled=True, **acl)) as rig:
        (directory / name).write_bytes(b"".join(await rig.server.node.backups.save(rig.log.state)))
    return rig.log.state


@pytest.fixture
async def lost(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    settings = "-datacenter=east", "-name=lb.example.com", "-https-port=9501", "-server-port=9300"
    assert main(["init", "-out=lost", *settings, "ca1=192.0.2.1"], {}) == 0
    capsys.readouterr()
    return await save(tmp_path, "backup.snap", default_allow=False)


def test_the_folders_have_the_backup_the_old_settings_and_the_new_servers(lost, tmp_path, capsys):
    assert main(["init", "-restore=backup.snap", "-config-dir=lost/ca1", "-out=new", *SERVERS], {}) == 0

    old, new = loaded(tmp_path / "lost/ca1"), loaded(tmp_path / "new/new2")
    for field in ("cluster_secrets", "datacenter", "ports", "tls"):
        assert getattr(new, field) == getattr(old, field)
    assert [*new.peers] == ["new1", "new2", "new3"]
    assert [each.read_bytes() for each in tmp_path.glob("new/*/data/*")] == [Path("backup.snap").read_bytes()] * 3
    assert {each.stat().st_mode & 0o77 for each in tmp_path.glob("new/*/**/*")} == {0}
    printed = capsys.readouterr()
    assert (lost.trust_domain in printed.out, printed.err) == (True, "")


def test_json_names_the_ca_of_the_backup(lost, tmp_path, capsys):
    capsys.readouterr()  # the log of the lost server
    found = initialized(capsys, tmp_path / "new", "-restore=backup.snap", "-config-dir=lost/ca1", *SERVERS)

    assert (found["Backup"]["TrustDomain"], found["Datacenter"]) == (lost.trust_domain, "east")


@pytest.mark.parametrize(("flags", "datacenter"), [((), "east"), (("-datacenter=west",), "west")])
def test_the_secret_alone_is_enough_also_as_a_former_one(lost, tmp_path, flags, datacenter, capsys):
    Path("secret").write_text(f"\ufeff{keygen()}\r\n{Path('lost/ca1/cluster_secret').read_text()}")
    Path("secret").chmod(0o600)

    assert main(["init", "-restore=backup.snap", "-secret-file=secret", "-out=new", *flags, *SERVERS], {}) == 0

    assert len(loaded(tmp_path / "new/new1").cluster_secrets) == 2
    assert Path("new/https-ca.pem").read_text().count("BEGIN") == 2
    warnings = capsys.readouterr().err
    assert loaded(tmp_path / "new/new1").datacenter == datacenter
    assert ("datacenter" in warnings, "-datacenter=east" in warnings) == (bool(flags), bool(flags))
    assert "the servers accept all 2 secrets" in warnings


def repacked(change):
    """Write the backup again, with another description."""
    meta, encoded = read(io.BytesIO(Path("backup.snap").read_bytes()))
    making = Making([encoded], index=meta.index)
    while making.advance():
        pass
    pieces = making.finish(term=1, servers=(), seal=meta.seal, now=datetime.now(UTC), datacenter=change(meta))
    Path("backup.snap").write_bytes(b"".join(pieces))


def test_the_datacenter_of_an_older_backup_is_a_guess(lost, capsys):
    repacked(lambda _: None)

    assert main(["init", "-restore=backup.snap", "-secret-file=lost/ca1/cluster_secret", "-out=new", *SERVERS], {}) == 0
    assert "the datacenter is dc1" in capsys.readouterr().err


def test_an_edited_datacenter_is_refused(lost, capsys):
    repacked(lambda meta: meta.seal)

    assert main(["init", "-restore=backup.snap", "-config-dir=lost/ca1", "-out=new", *SERVERS], {}) == 1
    assert "the datacenter of the snapshot was altered" in capsys.readouterr().err


async def test_a_backup_that_admits_everybody_causes_a_warning(lost, tmp_path, capsys):
    await save(tmp_path, "open.snap", default_allow=True)

    assert main(["init", "-restore=open.snap", "-config-dir=lost/ca1", "-out=new", *SERVERS], {}) == 0
    assert "any client gets leaves" in capsys.readouterr().err


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize(
    ("words", "fault"),
    [
        ("-restore=backup.snap", "needs either -config-dir"),
        ("-restore=backup.snap -config-dir=lost/ca1 -secret-file=other", "needs either -config-dir"),
        ("-secret-file=other", "needs -restore"),
        ("-add -restore=backup.snap", "remove -restore"),
        ("-restore= -config-dir=lost/ca1", "-restore: no value"),
        ("-restore=backup.snap -secret-file=", "-secret-file: no value"),
        ("-restore=backup.snap -secret-file=missing", "-secret-file: missing cannot be read"),
        ("-restore=backup.snap -secret-file=lost/management.token", "-secret-file: "),
        ("-restore=backup.snap -secret-file=other", "is sealed with key"),
        ("-restore=missing -config-dir=lost/ca1", "No such file"),
        ("-restore=other -config-dir=lost/ca1", "is not a snapshot"),
        ("-restore=consul.snap -config-dir=lost/ca1", "caserver help consul"),
        ("-restore=backup.snap -config-dir=lost/ca1 -out=lost", "is not empty"),
    ],
)
def test_a_refusal_writes_nothing(lost, tmp_path, words, fault, capsys):
    Path("other").write_text(keygen())
    Path("other").chmod(0o600)
    Path("consul.snap").write_bytes(CONSULS.read_bytes())
    before = contents(tmp_path)

    assert main(["init", "-out=new", *words.split(), *SERVERS], {}) == 1

    printed = capsys.readouterr().err
    assert fault in printed
    assert Path("lost/management.token").read_text().strip() not in printed
    assert contents(tmp_path) == before
