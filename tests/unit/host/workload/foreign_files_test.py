"""The files with the roots of partners: their delivery, their repair, and a restart."""

from __future__ import annotations

import hashlib
import shutil
import ssl

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientSettings
from caserver.client.foreign_files import NO_ROOT
from caserver.client.leaf import Identities
from caserver.client.model.bundles import Bundles
from caserver.host.workload.access import Access
from caserver.host.workload.files import read_foreign, write_files
from caserver.host.workload.restart import recall, remember
from caserver.host.workload.settings import Settings, Workload
from caserver.pki.certificates import load_certificate
from tests.testkit.client.feeds import feeding, leaves, until
from tests.testkit.doubles.fake_ca import FakeCA
from tests.testkit.doubles.fakes import settle
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.partners import Domain, Federation
from tests.testkit.host.delivery import RELOAD, delivering, web

A, B = Domain("a.example"), Domain("b.example", "ec-521")
RESTART = ("restart",)


async def test_only_named_services_get_a_file_and_its_roots_leave_with_the_partner(tmp_path):
    host, db = Host("web", "db"), Workload("db", directory=tmp_path / "db")
    file = tmp_path / "web/federated/a.example.pem"
    async with delivering(host, web(tmp_path), db) as rig:
        host.federate({A.name: A.partner("web"), B.name: replace(B.partner("web"), roots=())})
        await rig.clock.advance(5)

        assert [*file.parent.iterdir()] == [file]
        assert (file.read_text(), file.stat().st_mode & 0o777) == (A.bundle.pem, 0o644)
        assert (tmp_path / "web/roots.pem").read_text() == host.identities.bundle.pem
        assert not (tmp_path / "db/federated").is_symlink()

        host.federate({})
        await rig.clock.advance(5)

        assert (file.read_text(), read_foreign(web(tmp_path))) == (NO_ROOT, ())
        assert rig.ran == [RELOAD] * 3

        file.unlink()
        await rig.clock.advance(5)
        assert not file.exists()


def test_a_program_can_load_the_file_of_a_former_partner_and_nobody_has_its_key():
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=NO_ROOT)

    assert load_certificate(NO_ROOT).public_key().public_numbers().x.to_bytes(32) == hashlib.sha256(b"nobody").digest()


def test_versions_without_partners_keep_their_names_and_others_depend_on_the_domain(tmp_path):
    found, workload = Host("web").identities, Workload("web", directory=tmp_path)
    leaf, key = found.leaves["web"], found.leaves["web"].key.reveal()
    texts = (each.encode() for each in (leaf.chain_pem, key, found.bundle.pem, key + leaf.chain_pem))
    former = hashlib.sha256(repr((None, None, 0o600, None, *texts)).encode()).hexdigest()[:16]

    choices = (), (A.bundle,), (replace(A.bundle, trust_domain=B.name),)
    names = [write_files(workload, tmp_path, leaf, found.bundle, "", each) for each in choices]

    assert (names[0], len({*names})) == (f".caserver-{former}", 3)


async def test_a_change_of_a_partner_counts_as_a_change_of_the_roots(tmp_path):
    host = Host("web")
    host.federate({A.name: A.partner("web")})
    async with delivering(host, replace(web(tmp_path), roots_command=RESTART)) as rig:
        host.renew("web")
        await rig.clock.advance(5)
        host.federate({})
        await rig.clock.advance(5)

        assert rig.ran == [RESTART, RELOAD, RESTART]


@pytest.mark.parametrize(
    "damage",
    [
        lambda folder: folder.unlink(),
        lambda folder: (shutil.rmtree(inner := folder.resolve()), inner.symlink_to(inner)),
        lambda folder: (folder / "a.example.pem").unlink(),
        lambda folder: (folder / "a.example.pem").write_text(B.bundle.pem),
        lambda folder: (folder / "b.example.pem").write_text(B.bundle.pem),
    ],
)
async def test_damage_is_repaired(tmp_path, damage):
    host, folder = Host("web"), tmp_path / "web/federated"
    host.federate({A.name: A.partner("web")})
    async with delivering(host, web(tmp_path)) as rig:
        damage(folder)
        await rig.clock.advance(5)

    found = {each.name: each.read_text() for each in folder.iterdir()}
    assert (found.pop("b.example.pem", NO_ROOT), found) == (NO_ROOT, {"a.example.pem": A.bundle.pem})


@pytest.fixture(scope="module")
def history():
    """The identities of a feed with the partners A and B, and then only with B."""
    federation = Federation(FakeCA())
    federation.change(partners={each.name: each.offer("web") for each in (A, B)})
    with feeding(federation.ca, "web") as feed:
        both = leaves(feed, "web")
        federation.remove(A.name)
        return both, until(feed, lambda found: len(found.foreign("web")) == 1)


@pytest.mark.parametrize(
    ("state", "files", "at_sockets", "in_files"),
    [(0, 0, [A, B], [A, B]), (None, 0, [], [A, B]), (0, 1, [B], [B]), (1, 0, [B], [B]), (0, None, [A, B], [A, B])],
    ids=["both", "no state file", "older state file", "older files", "no files"],
)
async def test_a_restart_without_servers_brings_no_partner_back_and_loses_none(
    tmp_path, history, state, files, at_sockets, in_files
):
    workload, host = web(tmp_path), Host()
    state_file = tmp_path / "state" if files is None else None
    settings = Settings(Access((), ClientSettings()), None, None, "INFO", False, (workload,), state_file=state_file)
    host.publish(history[files or 0])
    async with delivering(host, workload):
        if state is not None:
            remember(settings, history[state])
    if files is None:
        shutil.rmtree(workload.directory)

    host.publish(recall(settings, Identities()))
    async with delivering(host, workload):
        assert host.identities.foreign("web") == tuple(each.bundle for each in at_sockets)
        assert read_foreign(workload) == tuple(each.bundle for each in in_files)

        host.publish(replace(host.identities, bundles=Bundles()))  # a server has answered
        await settle()
        assert read_foreign(workload) == ()
