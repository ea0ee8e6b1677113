"""The commands whose outputs are recorded. They are written with short names; ``Shell`` chooses spelling and format."""

from __future__ import annotations

import json
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.releases.outputs_shell import Shell
from tests.testkit.builders import jwts
from tests.testkit.builders.company import Company
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent

_TOKEN = "11111111-2222-4333-8444-555555555555"  # accessor ID
_SECRET = "66666666-7777-4888-9999-000000000000"
_MAIN = ("status", "doctor", "hosts", "rotate", "revoke -host=web-1")


def new_cluster(shell: Shell) -> None:
    wait_for("the report of the stored keys", lambda: shell.read("/v1/operator/keyring")["Nodes"][0]["Stored"] or None)
    shell.type(
        "version", "status", "doctor", "forecast", "roots", "config", "hosts", "services", "partners", "cleanups"
    )
    shell.type("cluster", "cluster limits", "cluster https-ca", "members", "secret", "upgrade", "upgrade finish")
    shell.type("review", "reload", "init -out=cluster ca1=127.0.0.1", "validate cluster/ca1/agent.hcl")
    shell.type("keygen", "roots -format=pem", has_json=False)


def mistakes(shell: Shell) -> None:
    shell.type("revoke", "revoke -host=a -service=b", "revoke -host=", "revoke -host=nobody", "revoke -continue")
    shell.type("revoke -host=a -settle=2h", "revoke -host=a -bar", f"revoke -accessor-id={_TOKEN}")
    shell.type("rotate undo", "rotate now", "status -unknown", "roots withdraw 00:00:00:00", "roots renew-intermediate")
    shell.type(
        "hosts delete -name=nobody", "hosts read nobody", "invite", "readmit nobody", "cert", "sign -csr-file=missing"
    )
    shell.type("config set LeafCertTTL=1s", "config set Unknown=1", "restore missing.snap", "validate missing.hcl")
    shell.type("policies read -name=missing", "partners remove missing.example", "cleanups forget missing")
    shell.type("cluster remove -id=n9", "cluster transfer-leader", "acl bootstrap", "jwt -audience=db web")
    shell.type(*(f"{command} -token=unknown" for command in _MAIN))


def access(shell: Shell) -> None:
    Path("web.hcl").write_text('service "web" { policy = "write" }')
    shell.type("policies create -name=web -rules=@web.hcl", "policies update -name=web -description=Shop")
    shell.type(f"tokens create -accessor={_TOKEN} -secret={_SECRET} -policy-name=web", "policies read -name=web")
    shell.type(f"tokens update -id={_TOKEN} -description=Shop", f"tokens read -id={_TOKEN}")
    shell.type("tokens", "policies", is_ordered=False)
    shell.type(*(f"{command} -token={_SECRET}" for command in _MAIN))
    shell.type(f"revoke -accessor-id={_TOKEN} -dry-run", f"tokens delete -id={_TOKEN}", "policies delete -name=web")


def machines(shell: Shell) -> None:
    Path("method.json").write_text(json.dumps(jwts.config()))
    Path("machines.json").write_text(json.dumps(jwts.config(MachineClaim="sub")))
    Path("jwt").write_text(jwts.sign(jwts.claims_at(time.time())))
    shell.type("auth-methods create -name=cloud -type=jwt -config=@method.json", "auth-methods")
    shell.type("binding-rules create -method=cloud -bind-name=web", "binding-rules", "auth-methods read -name=cloud")
    shell.type("login -method=cloud -bearer-token-file=jwt -token-sink-file=login", has_json=False)
    shell.type("logout -token-file=login", has_json=False)
    shell.type("tokens delete-logins", "auth-methods update -name=cloud -config=@machines.json", "invite -method=cloud")
    shell.type("barred add -method=cloud vm-1", "barred", "readmit vm-1", "auth-methods delete -name=cloud")


def _agent(shell: Shell, host: str, service: str) -> WorkloadAgent:
    directory = Path(host).absolute()
    directory.mkdir()
    shell.type(f"invite -host-name={host} -service={service} -out={host}/join")
    paths = f"-join-file={directory}/join", f"-state-dir={directory}/state", f"-out={directory}/files"
    reload = f"-exec=test ! -e {directory}/broken"
    return WorkloadAgent(directory, *paths, f"-service={service}", reload, program=shell.node.program)


def hosts(shell: Shell) -> None:
    """Revoke one host while the other one runs. Then revoke a service while the reload command of that other host fails."""
    with _agent(shell, "web-1", "web"):
        with _agent(shell, "db-1", "db"):
            wait_for("the reports", lambda: shell.confirmed() == 2 or None)
            shell.type("hosts", "hosts -detailed", is_ordered=False)
            shell.type("hosts read web-1", "services", "status", "doctor", "rotate -dry-run")
            shell.type("revoke -host=db-1 -dry-run", "revoke -service=db -dry-run", "revoke -all -dry-run")
        shell.type("revoke -host=db-1", "revoke -host=db-1", "revoke -continue", "status", "doctor", "hosts")
        Path("web-1/broken").touch()
        shell.type("revoke -service=web -force -settle=0s")
    shell.type("hosts update -name=web-1 -description=Shop", "hosts prune -silent-for=720h -dry-run")
    shell.type("hosts delete -name=web-1")


def partners(shell: Shell) -> None:
    """A partner that needs a file keeps a revocation unfinished."""
    Path("partner.pem").write_text(Company.root(datetime.now(UTC)).pem)
    shell.type("partners add -service=web -profile=file -trust-domain=eu.example -bundle=partner.pem")
    shell.type("partners set -service=db eu.example", "partners", "partners string")
    shell.type("revoke -all -settle=0s", "status", "doctor", "revoke -continue -dry-run")
    shell.type("revoke -continue -force -settle=0s", "partners remove eu.example")


def rotation(shell: Shell) -> None:
    first = shell.read("/v1/connect/ca/roots")["ActiveRootID"]
    shell.type("rotate", "status", "doctor", "rotate undo -dry-run", "rotate undo", "roots distrust -dry-run")
    shell.type("roots", is_ordered=False)
    shell.type("rotate -wait", f"roots withdraw -dry-run {first}", f"roots withdraw -now {first}")
    Path("ca.json").write_text('{"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}')
    shell.type("config set LeafCertTTL=48h", "config plan -config-file=ca.json", "config replace -config-file=ca.json")
    shell.type("roots csr", "roots csr -discard")


def leaves(shell: Shell) -> None:
    shell.type("cert api", "cert -cert-out=api.crt -key-out=api.key api")
    request = "openssl x509 -x509toreq -copy_extensions=copy -in api.crt -key api.key -out api.csr"
    subprocess.run(request.split(), check=True, capture_output=True)
    shell.type("sign -csr-file=api.csr", "doctor -cert=api.crt", "doctor -csr=api.csr")
    shell.type("services set -dns=shop.example shop", "services grants", "services renew shop", "services unset shop")
    shell.type("services deny shop", "cert shop", "services allow shop")
    shell.type("jwt-issuer enable", "jwt-issuer", "jwt -audience=db web", "jwt-issuer rotate", "jwt-issuer disable")


def backups(shell: Shell) -> None:
    shell.type("backup ca.snap", "backup inspect ca.snap", "restore -dry-run ca.snap", "restore ca.snap")


def holders(shell: Shell) -> None:
    """A host whose reload command fails blocks a revocation, which stays on hold, so this scene must be the last one."""
    shell.type("holders", "holders -wait", "holders dismiss nobody", "holders dismiss -vanished", "revoke -hold")
    with _agent(shell, "shop-1", "shop"):
        wait_for("the report", lambda: shell.confirmed() == 1 or None)
        shell.type("holders", "holders dismiss shop-1", "revoke -service=shop -skip-away -dry-run")
        Path("shop-1/broken").touch()
        shell.type("revoke -service=shop -settle=0s", "revoke -hold", "holders")
    shell.type("hosts delete shop-1")
    shell.type("invite shop-1 -ensure -service=shop", "barred", "readmit shop-1", "invite shop-1 -ensure -service=shop")


def mesh_file(shell: Shell) -> None:
    service = 'service "mail" { dns_names = ["mail.example"] }'
    Path("mesh.hcl").write_text(service + '\npolicy "look" { rules = "operator = \\"read\\"" }')
    shell.type("validate mesh.hcl", "apply -dry-run mesh.hcl", "apply mesh.hcl", "apply -dry-run mesh.hcl", "export")
    Path("mesh.hcl").write_text(service.replace("mail.example", "post.example") + "\npolicy {}")
    shell.type("apply -prune mesh.hcl", "apply missing.hcl")


def stopped_server(shell: Shell) -> None:
    shell.cluster.stop(shell.node)
    shell.type(*_MAIN, f"recover export -config-file={shell.node.config_file.name} -out=n1.export")


# Each part has a server of its own, because a blocked revocation takes up to a minute.
PARTS = (
    (partners,),
    (mesh_file, holders),
    (new_cluster, mistakes, access, machines, hosts, rotation, leaves, backups, stopped_server),
)
