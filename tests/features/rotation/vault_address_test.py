"""The address and the credentials of a real Vault, through changes, cleanups and restores."""

import json
import re

import pytest
import pytest_asyncio

from tests.testkit.api.world import PEERS
from tests.testkit.doubles.balancer import HANG_UP, balancer
from tests.testkit.operator.obeying import Hand, Operator
from tests.testkit.operator.with_vault import WithVault, with_vault
from tests.testkit.programs.openbao import in_memory, unique

pytestmark = [pytest.mark.slow, pytest.mark.program]


@pytest_asyncio.fixture
async def vault(openbao, tmp_path, monkeypatch):
    """The CA uses the token in the file ``former``, and the address of ``vault.balancer``."""
    monkeypatch.chdir(tmp_path)
    async with with_vault(openbao, tmp_path) as found:
        for name in ("former", "present"):
            found.write_token(tmp_path / name)
        await found.place.run("caserver config set TokenFile= Token=@former")
        await found.place.wait(20)
        yield found


@pytest.fixture
def other(openbao):
    """A second address of the same Vault."""
    with balancer(openbao.port) as found:
        yield found


def issuers(vault):
    return set(vault.server.issuers(vault.intermediate))


def lose(address):
    address.own_answer = lambda _: HANG_UP


async def require_healthy(vault):
    await vault.place.wait(120)
    assert not vault.place.fleet.state.cleanups
    assert not (await vault.place.type(["status"])).code
    assert (await vault.place.callers[0].renew()).status == 200


async def plan(vault):
    printed = await vault.place.run("caserver restore -dry-run -format=json b.snap")
    found = json.loads(printed[printed.index("{\n") :])  # warnings come first
    rows = {(each["Kind"], each["ID"], each["Effect"]) for each in found["Changes"]}
    return rows, [each["Code"] for each in found["WarningCodes"]]


async def test_another_address_keeps_the_intermediate(vault, other):
    before, epoch = issuers(vault), vault.place.fleet.state.ca_epoch
    lose(vault.balancer)

    await vault.place.run(f"caserver config set Address={other.address} Token=@present")

    await require_healthy(vault)
    assert (issuers(vault), vault.place.fleet.state.ca_epoch) == (before, epoch)


async def test_another_address_keeps_the_root_although_vault_has_another_default(vault, other):
    before = vault.place.fleet.state.active_root
    root = {"common_name": "next", "key_type": "ec", "ttl": "87000h"}
    issuer = vault.server.ask("POST", f"{vault.root}/root/generate/internal", root)["issuer_id"]
    vault.server.ask("POST", f"{vault.root}/config/issuers", {"default": issuer})
    lose(vault.balancer)

    await vault.place.run(f"caserver config set Address={other.address} Token=@present")

    assert vault.place.fleet.state.active_root.backend == before.backend


@pytest.mark.parametrize("reason", ["setting", "deleted intermediate", "earlier renewal"])
async def test_a_cleanup_uses_the_present_address(vault, other, reason):
    before, setting = issuers(vault), "IntermediateCertTTL=5000h" if reason == "setting" else ""
    if reason == "earlier renewal":
        await vault.place.run("caserver roots renew-intermediate")
    lose(vault.balancer)
    if reason == "deleted intermediate":
        vault.server.ask("DELETE", f"sys/mounts/{vault.intermediate}")

    await vault.place.run(f"caserver config set Address={other.address} Token=@present {setting}")

    await require_healthy(vault)
    assert len(issuers(vault) - before) == len(issuers(vault)) == 1


async def test_no_token_goes_to_the_other_address(vault, other, tmp_path):
    await vault.place.run("caserver backup b.snap")
    assert (await vault.place.type(["config", "set", f"Address={other.address}"])).code
    vault.balancer.tokens.clear()

    await vault.place.run(f"caserver config set Address={other.address} Token=@present IntermediateCertTTL=5000h")
    await require_healthy(vault)
    await vault.place.run("caserver restore b.snap")
    await require_healthy(vault)

    seen = [each.tokens - {""} for each in (vault.balancer, other)]
    assert seen == [{(tmp_path / name).read_text()} for name in ("former", "present")]


async def test_the_cleanup_of_another_vault_does_not_end_at_the_present_one(vault, tmp_path):
    before = issuers(vault)
    (tmp_path / "second").mkdir()
    with in_memory(tmp_path / "second") as server:
        second = WithVault(server, vault.balancer, tmp_path, root=vault.root, intermediate=vault.intermediate)
        second.write_policy(second.policy)
        second.write_token(tmp_path / "second.token")
        await vault.place.run(f"caserver config set Address={server.address} Token=@second.token")
        lose(vault.balancer)
        await vault.place.wait(60)
        assert vault.place.fleet.state.cleanups
        assert issuers(vault) == before

        vault.balancer.forward_all()
        await require_healthy(vault)

        assert (issuers(vault), len(issuers(second))) == (set(), 1)


@pytest.mark.parametrize("login", ["Token=@present", "Token= TokenFile=token"])
async def test_a_restore_keeps_the_present_credentials(vault, tmp_path, login):
    await vault.place.run("caserver backup b.snap")
    await vault.place.run(f"caserver config set {login} LeafCertTTL=24h")
    vault.revoke_token(tmp_path / "former")

    rows, warnings = await plan(vault)
    printed = await vault.place.run("caserver restore b.snap")

    assert rows >= {("setting", "Token", "stays away"), ("setting", "LeafCertTTL", "changes")}
    assert ("setting", "Token", "changes") not in rows
    assert (warnings, "Warning" in printed) == ([], False)
    assert not any((tmp_path / name).read_text() in printed for name in ("former", "present"))
    await require_healthy(vault)
    assert re.search(r"LeafCertTTL\W+72h", await vault.place.run("caserver config"))


@pytest.mark.parametrize("change", ["address", "path"])
async def test_a_restore_warns_if_its_provider_cannot_sign(vault, other, tmp_path, change):
    setting = f"Address={other.address}" if change == "address" else f"RootPKIPath={vault.next_root}"
    await vault.place.run("caserver backup b.snap")
    await vault.place.run(f"caserver config set {setting} Token=@present")
    assert "RestoredCACannotSign" not in (await plan(vault))[1]
    lose(vault.balancer) if change == "address" else vault.revoke_token(tmp_path / "former")

    rows, warnings = await plan(vault)
    printed = await vault.place.run("caserver restore b.snap")

    assert rows >= {("setting", setting.partition("=")[0], "changes"), ("setting", "Token", "changes")}
    assert "RestoredCACannotSign" in warnings
    assert re.search("the CA cannot sign.*correct it afterwards with `caserver config set`", printed, re.DOTALL)
    assert (await vault.place.callers[0].renew()).status != 200
    await vault.place.run(f"caserver config set Token=@present {setting if change == 'address' else ''}")
    assert (await vault.place.callers[0].renew()).status == 200


@pytest.mark.parametrize("has_root", [True, False])
async def test_a_deleted_intermediate_causes_a_warning_only_without_its_root(vault, has_root):
    await vault.place.run("caserver backup b.snap")
    await vault.place.run("caserver roots renew-intermediate")
    await require_healthy(vault)
    if not has_root:
        vault.server.ask("DELETE", f"{vault.root}/root")

    rows, warnings = await plan(vault)

    assert rows == {("root", vault.place.fleet.state.active_root.id, "changes")}
    assert warnings == ([] if has_root else ["RestoredCACannotSign"])
    if has_root:
        await vault.place.run("caserver restore b.snap")
        await Operator(vault.place).repair()
        await require_healthy(vault)


async def test_a_cleanup_falls_back_to_the_former_address(vault, other, tmp_path):
    narrow = WithVault(vault.server, other, tmp_path, root=vault.root)  # its policy lacks the former intermediate
    (tmp_path / "narrow").write_text(vault.server.restricted_token(narrow.policy, period="72h", ttl="72h"))

    await vault.place.run(
        f"caserver config set Address={other.address} Token=@narrow IntermediatePKIPath={narrow.intermediate}"
    )

    await require_healthy(vault)
    assert vault.intermediate not in vault.server.mounts()


async def test_a_cleanup_does_not_look_in_another_namespace(vault, other, tmp_path):
    top, first, second = spaces = [unique("space") for _ in range(3)]
    for name in spaces:
        vault.server.ask("POST", f"sys/namespaces/{name}", {})
    policy = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }'
    (tmp_path / "wide").write_text(vault.server.restricted_token(policy, period="72h", ttl="72h"))
    await vault.place.run(f"caserver config set Token=@wide Namespace={first} RootPKINamespace={top}")
    assert vault.intermediate in vault.server.mounts(namespace=first)

    await vault.place.run(f"caserver config set Token=@wide Namespace={second} Address={other.address}")

    await require_healthy(vault)
    assert vault.intermediate not in vault.server.mounts(namespace=first)


async def test_a_restore_brings_the_former_credentials_if_only_those_work(vault, tmp_path):
    await vault.place.run("caserver backup b.snap")
    await vault.place.run("caserver config set Token=@present")
    vault.revoke_token(tmp_path / "present")

    assert await plan(vault) == ({("setting", "Token", "changes")}, [])
    await vault.place.run("caserver restore b.snap")

    await require_healthy(vault)


async def move_token_files(vault, target, address, settings=""):
    """Give the files new tokens of ``target``, and move to its address. Return these tokens."""
    await vault.place.run("caserver config set Token= TokenFile=token")
    await vault.place.run("caserver backup b.snap")
    vault.name_file_for(address)
    if target is not vault:  # the old root cannot cross-sign, because the files have only one token
        for name in PEERS:
            target.write_token(vault.token_file(name))
    await vault.place.run(f"caserver config set {settings} Address={address}")
    for name in PEERS:
        target.write_token(vault.token_file(name))
    vault.balancer.tokens.clear()
    return {vault.token_file(name).read_text() for name in PEERS}


@pytest.mark.parametrize("has_other_path", [False, True])
async def test_a_restore_sends_no_token_file_to_the_former_address(vault, other, has_other_path):
    root = vault.place.fleet.state.active_root.id
    setting = f"RootPKIPath={vault.next_root}" if has_other_path else ""
    tokens = await move_token_files(vault, vault, other.address, setting)

    rows, warnings = await plan(vault)
    await vault.place.run("caserver restore b.snap")

    await require_healthy(vault)
    assert ("setting", "Address", "stays away") in rows
    assert (("setting", "RootPKIPath", "changes") in rows, "RestoredCACannotSign" in warnings) == (
        has_other_path,
        False,
    )
    assert (vault.place.fleet.state.active_root.id, vault.balancer.tokens & tokens) == (root, set())


@pytest_asyncio.fixture
async def moved(vault, tmp_path):
    """The token files have moved to a second Vault after the backup. Yields their tokens."""
    (tmp_path / "second").mkdir()
    with in_memory(tmp_path / "second") as server:
        second = WithVault(server, vault.balancer, tmp_path, root=vault.root, intermediate=vault.intermediate)
        second.write_policy(second.policy)
        yield await move_token_files(vault, second, server.address, "-force-without-cross-signing")


@pytest.mark.parametrize("later", ["LeafCertTTL=24h", "Provider=consul"])
async def test_a_cleanup_sends_no_token_file_to_the_former_vault(vault, moved, later):
    await vault.place.run(f"caserver config set {later}")

    await vault.place.wait(90)

    assert not vault.balancer.tokens & moved
    printed = (await vault.place.type(["doctor", "-wait=0s"])).text
    assert "never goes to the former one" in " ".join(printed.split()), printed
    remove = Hand("remove it yourself", lambda: vault.server.ask("DELETE", f"sys/mounts/{vault.intermediate}"))
    await Operator(vault.place, remove, Hand("Check the remaining programs", lambda: None)).repair()
    await require_healthy(vault)


@pytest.mark.parametrize("later", ["LeafCertTTL=24h", "Provider=consul"])
async def test_a_restore_from_the_former_vault_is_refused_until_the_files_are_back(vault, moved, later):
    await vault.place.run(f"caserver config set {later}")

    for flags in (["-dry-run"], []):
        code, text = await vault.place.type(["restore", *flags, "b.snap"])
        assert (code, f"put the credential for {vault.balancer.address}" in text) == (1, True), text
    assert not vault.balancer.tokens & moved

    assert ("a credential that is not in that file" in " ".join(text.split())) == (later != "Provider=consul")
    if later != "Provider=consul":
        await vault.place.run(f"caserver config set TokenFile= Token=@{vault.token_file(next(iter(PEERS)))}")
    for name in PEERS:
        vault.write_token(vault.token_file(name))
    vault.name_file_for(vault.balancer.address)
    assert "cannot sign" not in await vault.place.run("caserver restore b.snap")
    assert (await vault.place.callers[0].renew()).status == 200


async def test_a_token_file_never_returns_to_weaker_settings_of_tls(vault):
    await vault.place.run("caserver config set Token= TokenFile=token TLSSkipVerify=true")
    await vault.place.run("caserver backup b.snap")
    await vault.place.run("caserver config set TLSSkipVerify=false")
    refusals = [HANG_UP] * 3
    vault.balancer.own_answer = lambda path: refusals.pop() if refusals and "/sign/" in path else None

    assert (await plan(vault))[0] == {("setting", "TLSSkipVerify", "stays away")}


async def test_an_outdated_file_of_a_server_sends_no_token_to_the_former_vault(vault, moved):
    vault.name_file_for(vault.balancer.address)

    code, _ = await vault.place.type(["restore", "-dry-run", "b.snap"])
    await vault.place.wait(400)

    assert (code, vault.balancer.tokens & moved) == (1, set())


async def test_an_outage_does_not_let_an_outdated_file_decide(vault, other):
    tokens = await move_token_files(vault, vault, other.address)
    vault.name_file_for(vault.balancer.address)
    lose(other)

    code, _ = await vault.place.type(["restore", "-dry-run", "b.snap"])

    assert (code, vault.balancer.tokens & tokens) == (1, set())


async def test_a_restore_keeps_a_given_token_if_the_file_now_serves_another_address(vault, other):
    await vault.place.run("caserver config set Token= TokenFile=token")
    await vault.place.run("caserver backup b.snap")
    await vault.place.run("caserver config set TokenFile= Token=@present")
    vault.name_file_for(other.address)

    assert ("setting", "TokenFile", "stays away") in (await plan(vault))[0]
    await vault.place.run("caserver restore b.snap")
    await require_healthy(vault)
