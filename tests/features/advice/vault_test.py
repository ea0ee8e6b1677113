"""The faults of the trials of Vault. The servers run in this process, and Vault is real."""

import asyncio
import re

import pytest
import pytest_asyncio

from tests.testkit.doubles.balancer import HANG_UP, NO_SERVER
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong
from tests.testkit.operator.with_vault import with_vault
from tests.testkit.programs.openbao import HTTP_SEALED, in_memory

pytestmark = [pytest.mark.slow, pytest.mark.program]
STARTS_VAULT = r"\b(start|repair|check( that| why)?|look at) (the servers of |the log of )?(Vault|the (load )?balancer)"
FORCED = "ForceWithoutCrossSigning|force-without-cross-signing"
FAILURE = 500, {"Content-Type": "application/json"}, b'{"errors":["internal error"]}'


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Start a server of its own, because a test seals it."""
    with in_memory(tmp_path_factory.mktemp("vault")) as found:
        yield found


@pytest_asyncio.fixture
async def vault(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with with_vault(server, tmp_path) as found:
        await Operator(found.place).repair()
        yield found
    if server.health() == HTTP_SEALED:
        server.unseal()


async def repair(vault, *hands, look=STATUS, **knowledge):
    """Let the fault show, and let the operator repair it. Afterwards, Vault must sign."""
    await vault.place.wait(10)
    assert (await vault.place.type(["doctor", "-wait=0s"])).text.count("->"), "nothing is broken"
    operator = Operator(vault.place, *hands, **knowledge)
    await operator.repair(look)
    assert (await vault.place.callers[0].renew()).status == 200
    return operator


@pytest.mark.parametrize("look", [STATUS, DOCTOR])
async def test_a_sealed_vault(vault, look):
    vault.server.seal()

    await repair(vault, Hand(r"\bunseal", vault.server.unseal), look=look)


@pytest.mark.parametrize("answer", [NO_SERVER, HANG_UP], ids=["HTTP", "TCP"])
async def test_a_balancer_without_a_server_is_no_sealed_vault(vault, answer):
    vault.balancer.own_answer = lambda _: answer

    await repair(vault, Hand(STARTS_VAULT, vault.balancer.forward_all), wrong(r"\bunseal"), untrue=["is sealed"])


async def test_a_standby_without_a_quorum_needs_no_other_address(vault):
    vault.balancer.own_answer = lambda path: (307, {"Location": vault.balancer.address + path}, b"")
    quorum = Hand("check .* has a quorum", vault.balancer.forward_all)

    await repair(vault, quorum, wrong(r"^set (the |another )?address"))


async def test_a_failover_needs_only_the_promised_wait(vault):
    ends = vault.place.clock.monotonic() + 20
    vault.balancer.own_answer = lambda _: NO_SERVER if vault.place.clock.monotonic() < ends else None

    assert set((await repair(vault)).typed) <= {DOCTOR}


async def test_a_policy_that_does_not_allow_signing(vault):
    broken = "\n".join(line for line in vault.policy.splitlines() if "/sign/" not in line)
    vault.write_policy(broken)

    def add_lines(advice):
        vault.write_policy("\n".join([broken, *re.findall(r'path "[^}]+}', advice)]))

    await repair(vault, Hand(r"\badd\b.*\b(policy|permission)", add_lines), wrong("new token|replace the token"))


async def test_a_deleted_role(vault):
    for role in vault.server.ask("LIST", f"{vault.intermediate}/roles")["keys"]:
        vault.server.ask("DELETE", f"{vault.intermediate}/roles/{role}")

    await repair(vault, facts=["role .* (changed|deleted)"])


async def test_status_is_not_healthy_right_after_a_refused_leaf(vault):
    for role in vault.server.ask("LIST", f"{vault.intermediate}/roles")["keys"]:
        vault.server.ask("DELETE", f"{vault.intermediate}/roles/{role}")
    assert (await vault.place.callers[0].renew()).status != 200

    assert "SigningFails" in (await vault.place.type(["status"])).text


async def test_a_login_that_fails_gets_no_advice_to_set_a_token(vault):
    ask, mount = vault.server.ask, f"{vault.root}-approle"
    ask("POST", f"sys/auth/{mount}", {"type": "approle"})
    ask("POST", f"auth/{mount}/role/ca", {"token_policies": [vault.root], "token_ttl": "1h"})
    login = {"role_id": ask("GET", f"auth/{mount}/role/ca/role-id")["role_id"]}
    login["secret_id"] = ask("POST", f"auth/{mount}/role/ca/secret-id", {})["secret_id"]
    settings = " ".join(f"AuthMethod.Params.{name}={value}" for name, value in login.items())
    await vault.place.run(
        f"caserver config set TokenFile= AuthMethod.Type=approle AuthMethod.MountPath={mount} {settings}"
    )
    await vault.place.wait(10)
    ask("DELETE", f"sys/auth/{mount}")
    await vault.place.wait(40)

    found = (await vault.place.type(["doctor", "-wait=0s"])).text

    assert ("token expires" in found, "MountPath" in found, "Token=@" in found) == (True, True, False), found


async def test_a_deleted_issuer_needs_no_operator(vault):
    for issuer in vault.server.issuers(vault.intermediate):
        vault.server.ask("DELETE", f"{vault.intermediate}/issuer/{issuer}")
    await vault.place.type(["doctor", "-wait=0s"])

    await Operator(vault.place).repair()

    assert (await vault.place.callers[0].renew()).status == 200


@pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])
async def test_a_revoked_token_in_a_file(vault, name):
    file = vault.token_file(name)
    vault.revoke_token(file)

    def write_token(advice):
        assert str(file) in advice
        assert re.search(rf"\b{name}\b(?!/)|the leader", advice), "the advice does not name the server"
        vault.write_token(file)

    await repair(vault, Hand(r"(write|put) a (new|valid) token", write_token))


async def test_a_revoked_token_in_the_configuration(vault, tmp_path):
    vault.write_token(first := tmp_path / "first.token")
    await vault.place.run(f"caserver config set TokenFile= Token=@{first}")
    await vault.place.wait(120)  # for the cleanup after this change
    vault.revoke_token(first)

    def write_token(advice):
        vault.write_token(tmp_path / re.search(r"Token=@([\w.-]+)", advice)[1])

    await repair(vault, Hand(r"(write|put|save|create) a (new|valid) (Vault )?token", write_token))


def make_another_root_the_default(vault):
    root = {"common_name": "next", "key_type": "ec", "ttl": "87000h"}
    issuer = vault.server.ask("POST", f"{vault.root}/root/generate/internal", root)["issuer_id"]
    vault.server.ask("POST", f"{vault.root}/config/issuers", {"default": issuer})


async def test_a_rotation_within_vault(vault):
    make_another_root_the_default(vault)

    operator = await repair(vault)

    assert operator.typed == ["caserver rotate"]


@pytest.mark.parametrize("answer", [FAILURE, NO_SERVER], ids=["500", "no server"])
async def test_a_passing_fault_during_the_cross_signing_is_not_forced(vault, answer):
    answers = [answer]

    def fail_once(path):
        return answers.pop() if answers and re.search(rf"/{vault.root}/issuer/.*/sign-", path) else None

    vault.balancer.own_answer = fail_once
    operator = Operator(vault.place, Hand(f"{STARTS_VAULT}|log of Vault", vault.balancer.forward_all), wrong(FORCED))

    await operator.achieve(f"caserver config set RootPKIPath={vault.next_root}")
    await operator.repair()

    assert not re.search(FORCED, str(operator.typed))


async def test_a_leader_that_changes_during_a_rotation(vault):
    def depose_once(path):
        if "/sign-" in path:
            vault.balancer.forward_all()
            loop.call_soon_threadsafe(vault.place.world.log.become_leader)

    loop = asyncio.get_running_loop()
    vault.balancer.own_answer = depose_once
    await vault.place.type(["config", "set", f"RootPKIPath={vault.next_root}"])

    await Operator(vault.place).repair()

    assert vault.place.world.log.leadership.term == 2
    assert (await vault.place.callers[0].renew()).status == 200


async def test_a_cleanup_that_has_failed_many_times(vault):
    await vault.place.run("caserver config set Provider=consul")
    vault.balancer.own_answer = lambda _: NO_SERVER
    await vault.place.clock.advance(1500)

    await repair(vault, Hand(f"{STARTS_VAULT}|repair the former provider", vault.balancer.forward_all))

    assert not vault.server.issuers(vault.intermediate)


async def test_an_address_that_was_copied_from_a_browser(vault, tmp_path):
    vault.write_token(tmp_path / "vault.token")
    line = f"caserver config set TokenFile= Token=@vault.token Address={vault.server.address}"
    correct = Hand(r"^(set|use|correct|remove)\b.*(address|/ui|path)", lambda: line)

    await Operator(vault.place, correct, untrue=["is inside the"]).achieve(f"{line}/ui/")


@pytest.mark.parametrize("look", [STATUS, DOCTOR])
async def test_a_vault_that_has_lost_its_engines(vault, look):
    for path in (vault.root, vault.intermediate):
        vault.server.ask("DELETE", f"sys/mounts/{path}")
    await vault.place.wait(60)

    checked = Hand("Check the remaining programs", lambda: None)  # there are none

    operator = await repair(vault, checked, look=look, facts=["lost for good"])

    assert operator.typed[0] == "caserver rotate -force-without-cross-signing"


async def test_a_revoked_root_is_replaced(vault):
    vault.server.ask("POST", f"{vault.root}/issuer/default/revoke", {})

    refusal = (await vault.place.type(["roots", "renew-intermediate"])).text
    make_another_root_the_default(vault)
    await vault.place.run(
        re.search("only if the root is revoked.* another root the default.*`(caserver .*?)`", refusal)[1]
    )

    assert (await vault.place.callers[0].renew()).status == 200
