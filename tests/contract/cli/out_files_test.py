"""Flags for output replace their own kind of output, and set everything else aside. A real leader answers."""

import json
import os
import re
import uuid
from ssl import PEM_cert_to_DER_cert

import pytest

from caserver.cli.files.out_files import is_stream
from caserver.client.leaf import TrustBundle
from caserver.common.text.fields import Secret
from caserver.host.workload.ownership import issued_files
from caserver.pki.csr import make_csr
from caserver.pki.keys import load_private_key, pkcs8_pem, sec1_pem
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.backups import CONSULS
from tests.testkit.builders import mesh
from tests.testkit.cli import at_leader
from tests.testkit.cli.at_leader import address
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.doubles.users import believing_to_be
from tests.testkit.file_attributes import has_attributes
from tests.testkit.keys import key_pem, private_key

world, run = at_leader.world, at_leader.run
ROOT_KEY, ROOT = key_pem("ec-256"), mesh.root("ec-256")
TOKEN = "acl token create -service-identity=web"


def kept(directory):
    return {each.name: each.read_text() for each in directory.glob("*.kept-*")}


async def test_a_leaf_replaces_a_leaf_and_its_key_also_after_a_script_has_joined_them(run, tmp_path):
    certificate, key = tmp_path / "crt", tmp_path / "key"
    for service in ("web", "db", "api"):
        assert "Warning" not in await run(f"connect ca leaf -cert-out={certificate} -key-out={key} {service}")
        text = key.read_text()
        key.unlink()  # as an earlier release wrote it, without a mark
        key.write_text(text)
        certificate.write_text(certificate.read_text() + (text if service == "db" else ""))

    assert sorted(each.name for each in tmp_path.iterdir()) == ["crt", "key"]


@pytest.mark.parametrize("form", ["SEC1", "PKCS#8"])
@pytest.mark.parametrize("writer", ["command", "agent"])
async def test_the_key_of_a_signed_csr_stays(world, run, tmp_path, form, writer):
    certificate, key, own = tmp_path / "cert.pem", tmp_path / "key.pem", private_key("ec-256")
    key.write_text(text := sec1_pem(own) if form == "SEC1" else pkcs8_pem(own).reveal())
    (tmp_path / "csr").write_text(make_csr(own, f"spiffe://{world.log.state.trust_domain}/ns/default/dc/dc1/svc/web"))
    await run(f"connect ca sign -cert-out={certificate} {tmp_path}/csr")
    if form == "PKCS#8":
        without_attributes(certificate)  # as an earlier release wrote it
    is_known = form == "PKCS#8" or has_attributes(tmp_path)

    if writer == "agent":
        roots = tuple(PEM_cert_to_DER_cert(each.pem) for each in world.log.state.roots)
        assert "cert.pem" in (replaced := issued_files(tmp_path, TrustBundle(world.log.state.trust_domain, roots), ""))
        assert ("key.pem" not in replaced) == is_known
    else:
        await run(f"connect ca leaf -cert-out={certificate} -key-out={key} web")
        assert kept(tmp_path) == ({"key.pem.kept-1": text} if is_known else {})


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("form", ["SEC1", "PKCS#8"])
@pytest.mark.parametrize("command", ["sign {}/csr", "sign {}/other -service=db", "cert web"])
async def test_your_key_in_the_file_of_a_signed_leaf_stays_once(world, run, tmp_path, form, command):
    both, own = tmp_path / "both.pem", private_key("ec-256")
    text = sec1_pem(own) if form == "SEC1" else pkcs8_pem(own).reveal()
    services = f"spiffe://{world.log.state.trust_domain}/ns/default/dc/dc1/svc"
    (tmp_path / "csr").write_text(make_csr(own, f"{services}/web"))
    (tmp_path / "other").write_text(make_csr(private_key("ec-384"), f"{services}/db"))

    for _ in range(2):
        await run(f"sign {tmp_path}/csr -cert-out={both}")
        both.write_text(both.read_text() + text)
        await run(f"{command.format(tmp_path)} -cert-out={both}")
        assert [text in each for each in kept(tmp_path).values()] == [True]


async def test_keys_do_not_pile_up_if_a_script_generates_one_for_each_renewal(world, run, tmp_path):
    both, csr = tmp_path / "both.pem", tmp_path / "csr"
    for own in map(private_key, ("ec-256", "ec-384", "rsa-2048")):
        csr.write_text(make_csr(own, f"spiffe://{world.log.state.trust_domain}/ns/default/dc/dc1/svc/web"))
        assert "Warning" not in await run(f"sign {csr} -cert-out={both}")
        both.write_text(both.read_text() + pkcs8_pem(own).reveal())

    assert kept(tmp_path) == {}


@pytest.mark.parametrize("names", ["cert.pem", "combined.pem", "cert.pem key.pem combined.pem"])
async def test_the_agent_keeps_your_key_that_a_script_has_joined_with_its_signed_leaf(world, run, tmp_path, names):
    state, own, (signed, *others) = world.log.state, private_key("ec-256"), names.split()
    (tmp_path / "csr").write_text(make_csr(own, f"spiffe://{state.trust_domain}/ns/default/dc/dc1/svc/web"))
    await run(f"sign {tmp_path}/csr -cert-out={tmp_path}/{signed}")
    key = pkcs8_pem(own).reveal()
    (tmp_path / names.split()[-1]).write_text(key + (tmp_path / signed).read_text())
    if others:
        (tmp_path / "key.pem").write_text(key)

    bundle = TrustBundle(state.trust_domain, tuple(PEM_cert_to_DER_cert(each.pem) for each in state.roots))
    without_key = {signed} if others else set()
    assert issued_files(tmp_path, bundle, "") == (without_key if has_attributes(tmp_path) else {signed, *others})


async def test_your_key_stays_after_a_script_has_appended_it_to_its_signed_leaf(world, run, tmp_path):
    certificate, key, own = tmp_path / "crt", tmp_path / "key", private_key("ec-256")
    key.write_text(text := sec1_pem(own))
    (tmp_path / "csr").write_text(make_csr(own, f"spiffe://{world.log.state.trust_domain}/ns/default/dc/dc1/svc/web"))
    await run(f"sign {tmp_path}/csr -cert-out={certificate}")
    certificate.write_text(certificate.read_text() + text)

    await run(f"cert web -cert-out={certificate} -key-out={key}")

    assert kept(tmp_path) == ({"key.kept-1": text} if has_attributes(tmp_path) else {})


async def test_sent_keys_that_a_script_moves_into_the_certificate_do_not_pile_up(run, tmp_path):
    certificate, key = tmp_path / "crt", tmp_path / "key"
    for service in ("web", "db", "api"):
        await run(f"cert {service} -cert-out={certificate} -key-out={key}")
        certificate.write_text(key.read_text() + certificate.read_text() + ROOT)
        key.unlink()

    assert len(kept(tmp_path)) == (0 if has_attributes(tmp_path) else 1)


async def test_keys_that_a_script_converts_do_not_pile_up(run, tmp_path):
    for service in ("web", "db"):
        await run(f"connect ca leaf -cert-out={tmp_path}/crt -key-out={tmp_path}/key {service}")
        (tmp_path / "key").write_text(pkcs8_pem(load_private_key(Secret((tmp_path / "key").read_text()))).reveal())

    assert len(kept(tmp_path)) == (0 if has_attributes(tmp_path) else 1)


async def test_a_key_without_its_certificate_is_replaced_while_it_is_unchanged(run, tmp_path):
    key = tmp_path / "key"
    for service in ("web", "db"):
        await run(f"connect ca leaf -key-out={key} {service}")
    key.write_text(ROOT_KEY)
    await run(f"connect ca leaf -key-out={key} web")

    assert kept(tmp_path)[f"key.kept-{1 if has_attributes(tmp_path) else 2}"] == ROOT_KEY


def without_attributes(file):
    """Write a file again, as a file system without extended attributes has it."""
    data = file.read_bytes()
    file.unlink()
    file.write_bytes(data)


async def test_lone_keys_do_not_pile_up_without_extended_attributes(run, tmp_path):
    key = tmp_path / "key"
    for service in ("web", "db", "api", "web"):
        await run(f"connect ca leaf -key-out={key} {service}")
        without_attributes(key)
    assert [*kept(tmp_path)] == ["key.kept-1"]

    key.write_text(ROOT_KEY)
    await run(f"connect ca leaf -key-out={key} web")
    assert kept(tmp_path)["key.kept-2"] == ROOT_KEY


async def test_a_leaf_is_replaced_with_all_that_a_script_has_appended_but_another_key(run, tmp_path):
    certificate, key = tmp_path / "crt", tmp_path / "key"
    curve = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    disabled = "".join(f"# {line}\n" for line in ROOT_KEY.splitlines())
    for number, more in enumerate((curve, f"# Főtanúsítvány\nsubject=CN = Root\n{ROOT}", ROOT_KEY, disabled, "")):
        await run(f"connect ca leaf -cert-out={certificate} -key-out={key} web-{number}")
        certificate.write_text(certificate.read_text() + more + key.read_text())

    assert [(ROOT_KEY in text, disabled in text) for _, text in sorted(kept(tmp_path).items())] == [
        (True, False),
        (False, True),
    ]


async def test_no_output_replaces_a_root_key_a_secret_or_a_token(run, tmp_path):
    commands = (
        f"connect ca leaf -cert-out={tmp_path}/crt -key-out={{}} web",
        "snapshot save {}",
        TOKEN + " -out={}",
    )
    texts = (ROOT_KEY, ROOT + ROOT_KEY, "c2VjcmV0IG9mIHRoZSBjbHVzdGVyIGluIGJhc2U2NC4=\n", f"{MASTER}\n")
    (tmp_path / "crt").write_text(ROOT + ROOT_KEY)
    for number, command in enumerate(commands):
        for count, text in enumerate(texts, 1):
            (file := tmp_path / str(number)).write_text(text)
            assert f"Warning: set {file} aside as {number}.kept-{count}" in await run(command.format(file))
            assert kept(tmp_path)[f"{number}.kept-{count}"] == text

    assert kept(tmp_path)["crt.kept-1"] == ROOT + ROOT_KEY


async def test_no_certificate_replaces_the_key_that_the_command_has_written(run, tmp_path):
    await run(f"cert web -key-out={tmp_path}/key")
    before = (tmp_path / "key").read_text()

    assert "holds a private key, which would be lost" in await run(f"cert web -cert-out={tmp_path}/key", 1)
    assert (tmp_path / "key").read_text() == before


@pytest.mark.parametrize("flag", ["-cert-out", "-key-out"])
async def test_no_leaf_replaces_a_token_from_before_the_first_root(run, tmp_path, flag):
    with scripted_server() as server:
        server.answers(json.dumps({"AccessorID": "a", "SecretID": MASTER, "TrustDomain": ""}))  # also as the roots
        await run(f"acl bootstrap -format=json -out={tmp_path}/token -http-addr={server.address}")

    await run(f"cert web {flag}={tmp_path}/token")

    assert kept(tmp_path) == {"token.kept-1": f"{MASTER}\n"}


@pytest.mark.parametrize("command", ["snapshot save ", f"{TOKEN} -out="])
async def test_a_repeated_command_replaces_its_output(run, tmp_path, command):
    (file := tmp_path / "out").touch()  # as mktemp leaves it
    await run(f"{command}{file}")
    first = file.read_bytes()
    await run("acl policy create -name=change")
    await run(f"{command}{file}")

    assert (file.read_bytes() != first, [*tmp_path.iterdir()]) == (True, [file])


async def test_a_snapshot_of_consul_stays(run, tmp_path):
    (tmp_path / "backup").write_bytes(CONSULS.read_bytes())

    await run(f"snapshot save {tmp_path}/backup")

    assert (tmp_path / "backup.kept-1").read_bytes() == CONSULS.read_bytes()


async def test_a_token_replaces_none_of_another_cluster_or_with_other_permissions(run, tmp_path):
    async with guarded(cluster_id=str(uuid.uuid4()), seed=2) as other:
        await run(f"{TOKEN} -out={tmp_path}/token -http-addr={address(other)}")
    texts = []
    for flags in ("-service-identity=web", "-service-identity=db", "-service-identity=db -expires-ttl=1h"):
        texts.append((tmp_path / "token").read_text())
        await run(f"acl token create {flags} -out={tmp_path}/token")

    assert kept(tmp_path) == {f"token.kept-{number}": text for number, text in enumerate(texts, 1)}


async def test_a_token_replaces_one_with_the_same_permissions_and_another_date(run, tmp_path):
    await run(f"{TOKEN} -description=Monday -out={tmp_path}/token")

    assert "stays valid until" in await run(f"{TOKEN} -description=Tuesday -out={tmp_path}/token")
    assert kept(tmp_path) == {}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("flags", "is_marked", "count"),
    [
        ("-service-identity=web", False, 1),
        ("-policy-name=global-management -expires-ttl=1h", True, 0),
        ("-policy-name=global-management", True, 2),  # a restored copy does not know the later ones of its original
    ],
)
async def test_ended_tokens_do_not_pile_up(run, tmp_path, flags, is_marked, count):
    for _ in range(3):
        accessor = re.search(r"AccessorID: +(\S+)", await run(f"acl token create {flags} -out={tmp_path}/token"))[1]
        await run(f"acl token delete -id={accessor}")
        if not is_marked:
            without_attributes(tmp_path / "token")

    assert len(kept(tmp_path)) == max(count, not has_attributes(tmp_path))


async def test_one_file_for_both_gets_certificate_and_key(run, tmp_path):
    for service in ("web", "db"):
        await run(f"connect ca leaf -cert-out={tmp_path}/pem -key-out={tmp_path}/pem {service}")

    assert re.fullmatch(r"(?s)-----BEGIN CERT.*PRIVATE KEY-----\n", (tmp_path / "pem").read_text())
    assert ((tmp_path / "pem").stat().st_mode & 0o777, kept(tmp_path)) == (0o600, {})


async def test_a_key_that_cannot_be_written_keeps_the_former_certificate(run, tmp_path):
    await run(f"connect ca leaf -cert-out={tmp_path}/crt web")
    before = (tmp_path / "crt").read_text()

    said = await run(f"connect ca leaf -cert-out={tmp_path}/crt -key-out={tmp_path}/none/key db", 1)

    assert (f"Error writing {tmp_path}/none/key: No such" in said, (tmp_path / "crt").read_text()) == (True, before)
    await run(f"connect ca leaf -cert-out={tmp_path}/crt -key-out={tmp_path} db", 1)
    assert (tmp_path / "crt").read_text() == before


async def test_descriptors_and_pipes_get_the_output_and_stay(run, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with (
        (tmp_path / "log").open("w") as log,
        os.fdopen(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)) as pipe,
    ):
        print("before", file=log, flush=True)
        (tmp_path / "stdout").symlink_to(f"/proc/self/fd/{log.fileno()}")  # as /dev/stdout
        await run(f"connect ca leaf -cert-out={tmp_path}/stdout -key-out={tmp_path}/pipe web")
        print("after", file=log)
        assert "PRIVATE KEY" in pipe.read()

    assert re.fullmatch(r"(?s)before\n-----BEGIN CERT.*-----\nafter\n", (tmp_path / "log").read_text())
    assert ((tmp_path / "stdout").is_symlink(), (tmp_path / "pipe").is_fifo()) == (True, True)


def test_the_link_of_another_user_is_no_stream(tmp_path):
    (link := tmp_path / "key").symlink_to(os.devnull)
    assert is_stream(link)
    if os.geteuid() == 0:
        os.lchown(link, 4711, 4711)

    with believing_to_be():
        assert not is_stream(link)


async def test_a_deletion_never_claims_what_it_has_not_done(run, tmp_path):
    accessor = re.search(r"AccessorID: +(\S+)", await run(f"{TOKEN} -out={tmp_path}/token"))[1]
    secret = (tmp_path / "token").read_text().strip()

    refusal = await run(f"acl token delete -id={secret}", 1)
    assert (f"-id={accessor}" in refusal, secret in refusal) == (True, False)
    assert "deleted successfully" in await run(f"acl token delete -id={accessor}")
    for words in ("token", "policy", "binding-rule", "host", "auth-method"):
        said = await run(f"acl {words} delete -{'name' if words == 'auth-method' else 'id'}={accessor}")
        assert ("nothing was deleted" in said, "successfully" in said) == (True, False), words
