"""Types each command of ``caserver -help`` in a new cluster. None may warn without a reason, tell history, or repeat itself."""

import json
import os
import re
import shlex
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from caserver.cli.manual.overview import group_help
from tests.testkit.builders.company import Company
from tests.testkit.cli.init_folders import PORTS, sourced
from tests.testkit.cli.installing import System
from tests.testkit.judges.output import noise
from tests.testkit.operator.simulated import simulated
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import agent_command, dies_with_us, free_ports, wait_for

# Each line that may be a warning or name a level, with the reason.
ALLOWED = {
    r"^Warning: connections that are open stay open": "no server can see connections, and they let the attacker stay",
    r"^Warning: clients that connect to web\.example refuse": "the command has just taken that name from a live leaf",
    r"^Note: its leaves stay valid": "the deleted host has leaves, and only `revoke` ends them",
    r"^Warning: .*(to end that|after the withdrawal), run: caserver": "`roots distrust` is only the first of three steps",
    r"^OK +releases ": "this line answers the question which release and level the cluster has",
    r"^Warning: a holder that got its first leaf after the restored": "a backup was restored, so holders may be unknown",
}
TOKEN = "11111111-2222-4333-8444-555555555555"
# Each line gets a cluster of its own, with the hosts web-1 and api-1. A command without an expected last line shows data.
STORIES = {
    "looking": ["status", "doctor", "roots", "services", "hosts", "cluster", "partners", "tokens", "config"],
    "services": [
        "services set db -dns=db.example -> db has no leaf yet.",
        "services unset db",
        "services set web -dns=web.example",
        "services unset web",
        "services renew web",
        "services deny api",
        "services allow api",
        "cert -cert-out=web.crt -key-out=web.key web -> Saved the certificate",
    ],
    "access": [
        "invite db-1 -service=db -out=db.join -> caserver install",
        "hosts update web-1 -description=Shop",
        "hosts delete db-1 -> Deleted",
        "hosts delete api-1 -> Deleted",
        f"tokens create -accessor={TOKEN} -service-identity=web -> Created the token",
        "tokens create -service-identity=web -out=web.token -> Created the token",
        f"tokens update {TOKEN} -description=Shop -> Token updated",
        f"tokens clone {TOKEN} -> Token cloned",
        "policies create readers -rules='acl = \"read\"' -> Created the policy",
        "policies update readers -description=Readers -> Policy updated",
        f"revoke -accessor-id={TOKEN} -> Revoked",
    ],
    "logins": [
        "auth-methods create ci -config=@ci.json -> Created the auth method",
        "auth-methods update ci -description=CI -> Updated the auth method",
        "binding-rules create -method=ci -bind-name=web -selector='value.sub == a' -> Created the binding rule",
    ],
    "settings": [
        "config set LeafCertTTL=48h -> Configuration updated!",
        "config set LeafDNSNames={service}.mesh LeafCommonName={service}.mesh -> Configuration updated!",
        "config set PrivateKeyBits=384 -> Configuration updated!",
        "apply mesh.hcl -> Applied",
        "jwt-issuer enable -> JWT-SVIDs are on.",
        "jwt-issuer rotate -force -> The next key now signs.",
        "jwt-issuer disable",
    ],
    "partners": [
        "partners add -service=web -profile=file -trust-domain=eu.example -bundle=eu.pem -> eu.example is now a partner.",
    ],
    "rotation": [
        "rotate -dry-run -> This is a dry run",
        "rotate -wait -> Finished",
        "rotate -> Root rotated",
        "rotate undo -> Returned",
        "revoke -all -> Revoked",
    ],
    "revocation": [
        "revoke -service=web -dry-run -> This is a dry run",
        "revoke -service=web -> Revoked",
        "revoke -host=api-1 -> Revoked",
        "doctor",
    ],
    "theft of a root": ["roots distrust -> Root distrusted!", "revoke -service=web -> Revoked"],
    "backup": ["backup ca.snap -> Saved", "restore ca.snap -> Restored", "revoke -service=web -> Revoked"],
}
ON_A_MACHINE = {"init", "server", "install", "workload", "ui"}


def login_config():
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    bounds = {"BoundIssuer": "https://ci.example", "BoundAudiences": ["caserver"]}
    return json.dumps({"JWTValidationPubKeys": [pem], "ClaimMappings": {"sub": "sub"}, **bounds})


def test_each_command_of_the_help_is_typed_here():
    listed = set(re.findall(r"(?m)^    (\w+)  ", group_help("")))
    told = {line.split()[0] for story in STORIES.values() for line in story} | ON_A_MACHINE

    assert "revoke" in listed
    assert listed <= told


@pytest.mark.parametrize(
    "printed",
    [
        "Warning: restart etcd\nDone.",
        "Running agents since 0.3.0 follow.",
        "It needs cluster level 5.",
        "Waiting up to 9 s: agents get time to reconnect.\nWaiting up to 8 s: agents get time to reconnect.",
        "Revoked.\nWarning: connections that are open stay open",
    ],
)
def test_the_judge_finds_each_kind_of_noise(printed):
    assert len(noise(printed, ALLOWED)) == 1


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("story", STORIES)
async def test_a_new_cluster_prints_no_noise(story, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mesh.hcl").write_text('service "mail" { dns_names = ["mail.example"] }')  # noqa: ASYNC240 - one line
    async with simulated(tmp_path) as place:
        Path("eu.pem").write_text(Company.root(place.clock.now()).pem)  # noqa: ASYNC240 - as above
        Path("ci.json").write_text(login_config())  # noqa: ASYNC240 - as above
        for line in STORIES[story]:
            command, _, result = line.partition(" -> ")
            printed = await place.run(f"caserver {command}")

            assert noise(printed, ALLOWED) == [], f"{command}\n{printed}"
            assert printed.strip().splitlines()[-1].strip().startswith(result), f"{command}\n{printed}"


@contextmanager
def running(command, environ, until):
    """Run a command until the block ends, and judge its output until then."""
    log = Path(f"{command.split()[0]}.log")
    words = dies_with_us(agent_command(*shlex.split(command)))
    with (
        log.open("w") as output,
        subprocess.Popen(words, env=environ, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process,
    ):
        try:
            wait_for(until, lambda: until in log.read_text() or process.poll())
            assert process.poll() is None, log.read_text()
            yield
            assert noise(log.read_text()) == []
        finally:
            process.kill()


@pytest.mark.slow
def test_the_set_up_of_a_machine_prints_no_noise(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    ports = [f"-{name}-port={port}" for name, port in zip(PORTS, free_ports(4), strict=True)]
    code, printed = typed(["init", "-out=cluster", *ports, "ca1=127.0.0.1"], {})
    assert (code, noise(printed)) == (0, [])
    machine = {"PATH": os.defpath, "HOME": str(tmp_path)}
    admin = machine | sourced(tmp_path / "cluster")

    System(tmp_path / "root").server(tmp_path / "cluster/ca1")
    assert noise("".join(capsys.readouterr())) == []

    with running("server -config-file=cluster/ca1/agent.hcl", machine, "ACLs initialized"):
        assert typed(["invite", "-service=web", "-out=join"], admin).code == 0
        with (
            running("workload -join-file=join -state-dir=state -service=web -out=web", machine, "leaf in use"),
            running("ui -no-browser", admin, "Ctrl-C"),
        ):
            pass
