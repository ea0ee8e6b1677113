"""The server checks the chains for ``status`` and ``doctor``, and daily commands load no slow library that they can spare."""

import asyncio
import json
import sys

import pytest
from cryptography import x509

from caserver.cli import main
from caserver.common.text import pem
from tests.testkit.api.acl_world import MASTER
from tests.testkit.builders.company import Company
from tests.testkit.cli import at_leader
from tests.testkit.cli.at_leader import address
from tests.testkit.file_attributes import has_attributes

world, run = at_leader.world, at_leader.run
ENDS_WITH_MODULES = "import sys; from caserver.cli import main; main(); print('', *sys.modules, sep='\\n')"


async def chains(world, capsys, token):
    capsys.readouterr()
    environ = {"CONSUL_HTTP_ADDR": address(world), "CONSUL_HTTP_TOKEN": token}
    await asyncio.to_thread(main, ["connect", "ca", "doctor", "-format=json"], environ)
    printed = "{" + capsys.readouterr().out.partition("{\n")[2]  # after the log of the server
    (found,) = (each for each in json.loads(printed)["Checks"] if each["Name"] == "chains")
    return found


@pytest.mark.parametrize(
    ("change", "result", "fails"),
    [
        ("roots", "services that know the root accept new leaves", False),
        ("rotate", "services that know any one of the 2 roots accept new leaves", False),
        ("rotate -force-without-cross-signing", "reject new leaves", True),
    ],
)
async def test_the_server_finds_what_the_command_finds_without_it(world, run, capsys, change, result, fails):
    await run(change)

    by_server = await chains(world, capsys, MASTER)

    by_command = await chains(world, capsys, "")  # without a token, it cannot adapt the remedy to the holders
    assert by_server | {"Remedy": bool(by_server["Remedy"])} == by_command | {"Remedy": bool(by_command["Remedy"])}
    assert by_server["Result"].endswith(result)
    assert by_server["FailsAt"] == (f"{world.clock.now():%Y-%m-%dT%H:%M:%SZ}" if fails else None)
    assert (bool(by_server["Remedy"]), by_server["IsWarning"]) == (fails, False)


async def test_a_chain_that_only_some_libraries_reject_is_a_warning(world, run, capsys, tmp_path):
    top = Company.root(world.clock.now())
    middle = top.below(without=[x509.KeyUsage])
    csr = pem.only(await run("roots csr"), pem.REQUEST_LABELS, "CSR").pem
    (tmp_path / "chain").write_text(middle.sign(csr) + middle.pem + top.pem)
    await run(f"roots install-chain {tmp_path}/chain")

    by_server = await chains(world, capsys, MASTER)

    by_command = await chains(world, capsys, "")  # without a token, it cannot adapt the remedy to the holders
    assert by_server | {"Remedy": bool(by_server["Remedy"])} == by_command | {"Remedy": bool(by_command["Remedy"])}
    assert (by_server["IsWarning"], by_server["FailsAt"]) == (True, None)


async def loaded(world, directory, words):
    environ = {"CASERVER_HTTP_ADDR": address(world), "CASERVER_HTTP_TOKEN": MASTER}
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        ENDS_WITH_MODULES,
        *words.split(),
        env=environ,
        cwd=directory,
        stdout=asyncio.subprocess.PIPE,
    )
    return (await process.communicate())[0].decode()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "shown"), [("status", "Old roots"), ("doctor", "any one of the 2 roots")])
async def test_commands_load_no_slow_library_after_a_rotation(world, run, tmp_path, name, shown):
    await run("rotate")

    text = await loaded(world, tmp_path, name)

    assert shown in text
    assert not set(text.splitlines()) & {"cryptography", "msgspec", "difflib"}


async def test_the_long_list_of_roots_counts_the_cross_signed_certificate(run):
    await run("rotate")

    assert " 1\n" in await run("connect ca roots")


@pytest.mark.slow
@pytest.mark.parametrize("words", ["review", "tokens delete-logins"])
async def test_commands_about_access_load_no_certificate_library(world, tmp_path, words):
    text = await loaded(world, tmp_path, words)

    assert "caserver.client.connection" in text.splitlines()
    assert not set(text.splitlines()) & {"cryptography", "asyncio"}


@pytest.mark.slow
async def test_new_and_marked_files_of_a_leaf_need_no_look_at_their_content(world, tmp_path):
    for service in ("web", "db") if has_attributes(tmp_path) else ("web",):
        text = await loaded(world, tmp_path, f"cert {service} -cert-out=leaf.crt -key-out=leaf.key")

        assert "Saved the certificate" in text
        assert "caserver.client.leaf_files" not in text.splitlines()
    assert sorted(each.name for each in tmp_path.iterdir()) == ["leaf.crt", "leaf.key"]


async def test_a_leaf_is_shown_with_its_names_and_its_subject(run):
    await run("services set web -dns=web.example.org -ip=192.0.2.1 -ip=2001:db8::1")
    text = " ".join((await run("cert web")).split())
    assert "Names web.example.org, 192.0.2.1, 2001:db8::1 Serial" in text

    await run("config set LeafDNSNames={service}.mesh.internal LeafCommonName={service}.mesh.internal")
    assert "Subject CN=db.mesh.internal Serial" in " ".join((await run("cert db")).split())
