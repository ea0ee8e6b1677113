"""Store the samples of a release: ``python -m tests.releases.make PROGRAM COMMIT``.

PROGRAM is the installed ``caserver`` of that release. It writes every file, and ``facts.json`` holds its answers. All keys and
tokens in the samples exist only for these tests. Never make the samples of a release again. The programs run with their
clock set back to 2024, because a host cannot log in before the time of its sample. Only OpenBao keeps the real time.
For ML-DSA, PROGRAM needs a Python with OpenSSL 3.5 or later, such as that of ``scripts/new-openssl``.
"""

import json
import os
import shutil
import sys
import tempfile
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from tests.releases.make_kubernetes import chart, signer
from tests.releases.make_release import CA, Release
from tests.releases.samples import DAYS, PARTNER, PARTNER_PORT, START, address_of
from tests.testkit.builders import jwts
from tests.testkit.builders.company import Company
from tests.testkit.doubles.key_service import KeyService
from tests.testkit.processes.cluster import (
    CONFIGURATION,
    MANAGEMENT,
    free_ports,
    wait_for,
)
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import openbao
from tests.testkit.programs.softhsm import SoftHSM
from tests.testkit.rigs.nodes import operator_root
from tests.testkit.trials.fortnight.moved_clock import MovedClock

MADE_AT = datetime(2024, 6, 1, tzinfo=UTC)
LASTING = {"root_cert_ttl": f"{DAYS * 24}h"}
MESH = """\
ca {
  leaf_cert_ttl      = "48h"
  csr_max_per_second = 70
}

service "db" {
  dns_names    = ["db.example.org", "shared.example.org"]
  ip_addresses = ["192.0.2.1"]
  ttl          = "2h"
  key_type     = "ec"
  shared       = true
}

policy "monitoring" {
  description = "Prometheus in Zürich"
  datacenters = ["dc1"]
  rules       = <<-EOF
    operator = "read"
  EOF
}

auth_method "pipeline" {
  display_name   = "Pipeline"
  description    = "Deploys the shop"
  max_token_ttl  = "30m"
  token_locality = "local"
  config {
    BoundIssuer             = "https://ci.example.org"
    bound_audiences         = ["caserver"]
    jwt_validation_pub_keys = [PUBLIC_KEY]
    claim_mappings          = { owner_id = "owner", environment = "environment" }
  }
  binding_rule {
    description = "Our repositories"
    selector    = "value.owner == 4711"
    bind_name   = "deploy-$${value.environment}"
  }
}

jwt_issuer {
  enabled         = true
  url             = "https://id.example.org"
  ttl             = "10m"
  algorithm       = "RS256"
  rotation_period = "240h"
}
"""


def builtin(release):
    """Three servers. n1 stops before the log has a snapshot, and the last leader holds an uncommitted entry."""
    release.serve("web")
    release.stop(release.nodes[0])
    release.leader()
    release.ask("PUT", "/v1/snapshot", release.ask("GET", "/v1/snapshot").body)  # a restore shortens the log
    release.configure("consul", PrivateKeyBits=384)
    release.serve("db")
    own = release.own_root("ec-256")
    release.configure("consul", **own)
    release.configure("consul", **own, LeafCertTTL="48h")
    release.serve("api")
    release.record()
    leader = release.leader()
    release.pause(*release.followers())
    with suppress(TimeoutError):
        leader.get("/v1/agent/connect/ca/leaf/unanswered", token=MANAGEMENT, timeout=0.3)
    release.store()


def vault(release):
    """A single server with its own secret. It moves to Vault and then to another root there, so a cleanup is pending."""
    with openbao.in_memory(release.directory) as server:
        release.serve("web")
        for service in ("db", "api"):
            paths = {"RootPKIPath": f"{service}-root", "IntermediatePKIPath": f"{service}-intermediate"}
            release.configure("vault", Address=server.address, Token=server.token, **paths)
            release.serve(service)
        release.record()
        release.store()


def removals(release):
    """Three servers with HTTPS, below an external root. Roots, a host, n1 and n2 were removed, and a CSR is pending.

    ``before.snap`` is older than all removals. ``host`` and ``handover`` are the ``state_dir`` of two joined hosts.
    """
    first = release.active_root()
    release.facts["stolen"] = release.own_root("ec-384")
    release.configure("consul", **release.facts["stolen"])
    stolen = release.active_root()
    release.serve("web")
    hosts = release.facts["hosts"] = {name: release.join(name) for name in ("host", "handover", "deleted")}
    (release.out / "before.snap").write_bytes(release.ask("GET", "/v1/snapshot").body)

    company = Company.root(START, days=DAYS)
    release.ask("PUT", f"{CA}/install-chain", company.sign(release.csr(), days=DAYS) + company.pem)
    for action, root in (("withdraw", first), ("distrust", stolen), ("withdraw", stolen)):
        release.ask("PUT", f"{CA}/{action}?root={root['ID']}")
    release.ask("DELETE", f"/v1/acl/host/{hosts['deleted']}")
    shutil.rmtree(release.out / "deleted")
    discarded = release.csr()
    release.ask("PUT", f"{CA}/csr?discard")
    release.facts |= {"first": first, "discarded": discarded, "csr": release.csr()}

    replace_servers(release)
    lose_root(release)
    release.serve("api")
    release.record()
    release.store()


def replace_servers(release):
    """Replace n1 and n2, until ``host`` knows that and the withdrawals. Only the second newcomer has format 4."""
    with release.agent("host"):
        for removed, name in zip(release.nodes[:2], ("n4", "n5"), strict=True):
            added = release.newcomer(name, address=address_of(name))
            release.start(added)
            release.add(added)
            release.remove(removed)
            removed.exit_code()
        release.await_file("host/state", lambda state: len(state["trust"]["withdrawn"]) == 2 and state["leaves"])
        release.await_file("host/joined.json", lambda joined: removed.address not in str(joined["servers"]))
    shutil.copytree(removed.data_dir, release.out / removed.name)


def lose_root(release):
    """Restore a backup from before a rotation, and kill the agent of ``handover`` while its leaf needs the lost root."""
    backup = release.ask("GET", "/v1/snapshot").body
    forced = {"Provider": "consul", "Config": release.own_root("ec-256"), "ForceWithoutCrossSigning": True}
    release.ask("PUT", CONFIGURATION, forced)
    release.facts["lost"] = release.active_root()
    before = json.loads((release.out / "handover/state").read_text())["leaves"]
    with release.agent("handover"):
        release.await_file("handover/state", lambda state: state["leaves"] not in ({}, before))
        release.ask("PUT", "/v1/snapshot", backup)
        release.await_file("handover/state", lambda state: state["trust"]["handover"])


def federated(release):
    """A single server with a chosen trust domain, grants, JWT-SVIDs and partners, in the middle of a revocation.

    ``host`` is the ``state_dir`` of a member of a group, and ``files`` its directory. Both of its commands have succeeded.
    ``before.snap`` is older than the revocations and the removal of a partner.
    """
    for service in ("web", "db", "api"):
        release.serve(service)
    for name in ("former.example", "web.example"):
        release.type(f"connect ca service set web -dns={name} -ttl=12h")
    release.type("connect ca renew web")
    release.type("connect ca jwt-issuer enable -url=https://id.example -ttl=10m")
    release.ask("PUT", f"{CA}/jwt-issuer/rotate?force")
    release.facts["hosts"] = {
        "host": release.join("host", "-host-name=web", "-uses=2"),
        "stolen": release.join("stolen", "-host-name=stolen"),
    }
    release.type(f"acl host update -id={release.facts['hosts']['host']} -ip=192.0.2.1")
    (file := release.directory / "agent.hcl").write_text(
        f'state_dir = "{release.out}/host"\nworkload "web" {{ directory = "{release.out}/files" exec = ["true"]\n'
        'exec_roots = ["true"] }'
    )
    with partner_of(release) as partner:
        add_partners(release, partner)
        with release.agent("host", "workload", f"-config-file={file}"):
            wait_for("the files", lambda: (release.out / "files/federated/file.example.pem").exists() or None)
            (release.out / "before.snap").write_bytes(release.ask("GET", "/v1/snapshot").body)
            release.type("connect ca partner remove removed.example")
            revoke(release)
            applied = release.out / "files/.caserver-applied/cert.pem"
            wait_for("the reload", lambda: (applied.exists() and applied.read_text().count("BEGIN") == 1) or None)
    release.facts["issuer"] = release.ask("GET", f"{CA}/jwt-issuer").json()
    release.facts["jwt_keys"] = release.ask("GET", "/.well-known/jwks.json").json()["keys"]
    release.record()
    release.store()


def partner_of(release):
    directory, config = release.directory / "partner", {"trust_domain": "eu.example", **LASTING}
    arguments = release.program, release.clock, directory, directory / "out", [PARTNER]
    return Release(*arguments, https=PARTNER_PORT, ca_config=config)


def add_partners(release, partner):
    """Add another caserver, which adds this one, and two partners from files."""
    partner.start_ready()
    for one, other in ((partner, release), (release, partner)):
        one.type("connect ca partner add -service=web", other.type("connect ca partner string").strip())
    roots = release.facts["partners"] = {"eu.example": partner.active_root()["RootCert"]}
    for domain, key in (("file.example", "ec-256"), ("removed.example", "ec-384")):
        roots[domain] = operator_root(key, trust_domain=domain, start=START, days=DAYS)["RootCert"]
        (file := release.directory / f"{domain}.pem").write_text(roots[domain])
        release.type(f"connect ca partner add -service=web -profile=file -trust-domain={domain} -bundle={file}")


def revoke(release):
    """Revoke a token, a service and a host. Shorten the chains, but withdraw no root."""
    for query in (f"accessor-id={release.facts['tokens']['db']['AccessorID']}", "service=api", "host=stolen"):
        release.ask("PUT", f"{CA}/revoke?{query}")
    shorten(release)


def shorten(release: Release) -> None:
    def is_shortened():
        release.last.put(f"{CA}/revoke?step=shorten&force", token=MANAGEMENT)
        return not release.active_root()["IntermediateCerts"] or None

    wait_for("short chains", is_shortened, within=300, poll=2)


def device(release):
    """A single server whose root key is in SoftHSM, as is that of a pending CSR. ``tokens`` is the device.

    The key of a distrusted root was destroyed.
    """
    hsm = SoftHSM(release.directory / "hsm")
    release.stop(release.last)
    hsm.attach(release)
    release.start_ready()
    release.configure("pkcs11", RootCertTTL=LASTING["root_cert_ttl"])
    (destroyed,) = hsm.labels()
    release.ask("PUT", f"{CA}/distrust?root={release.active_root()['ID']}")
    wait_for("the end of the key", lambda: destroyed not in hsm.labels() or None, within=300, poll=2)
    for service in ("web", "api"):
        release.serve(service)
    csr = release.type("connect ca csr -subject=/O=Example/CN=Mesh")
    release.facts |= {"csr": csr, "destroyed": destroyed, "labels": hsm.labels()}
    release.record()
    release.store()
    shutil.copytree(hsm.tokens, release.out / "tokens")


def machines(release: Release) -> None:
    """A single server with a sealed secret, machines and bars. A revocation has rotated, and waits for the machine ``silent``.

    ``host`` and ``silent`` are the ``state_dir`` of two machines, and ``host`` has a check. ``service.key`` is the key of the
    key service that opens ``cluster_secret``. ``before.snap`` is older than the bars.
    """
    seal(release)
    for method, config in (("cloud", jwts.config(MachineClaim="machine")), ("logins", jwts.config())):
        release.ask("PUT", "/v1/acl/auth-method", {"Name": method, "Type": "jwt", "Config": config})
        release.type(f"binding-rules create -method={method} -bind-name=web")
    (release.directory / "cloud.machine").write_text(release.type("invite -method=cloud"))
    for name in ("host", "silent", "stolen", "dismissed"):
        with machine(release, name):
            pass
    with machine(release, "left", "-ephemeral") as agent:
        agent.stop()
    hosts = release.ask("GET", "/v1/acl/hosts").json()
    release.facts["hosts"] = {host["Name"].removeprefix("cloud-"): host["ID"] for host in hosts}
    (release.out / "before.snap").write_bytes(release.ask("GET", "/v1/snapshot").body)

    release.type("hosts delete -rejoin cloud-dismissed")
    for name in ("barred", "readmitted"):
        release.type(f"barred add -method=cloud {name}")
    release.type("readmit readmitted")
    for query in (f"accessor-id={log_in(release, 'logins', sub='thief')}&bar", "host=cloud-stolen"):
        release.ask("PUT", f"{CA}/revoke?{query}")
    release.facts["login"] = log_in(release, "cloud", machine="honest")
    (unused_port,) = free_ports(1)
    with machine(release, "host", f"-check=127.0.0.1:{unused_port}"):
        release.await_file("host/state", lambda state: any(leaf["chain"][1:] for leaf in state["leaves"].values()))
        wait_for("the file of the check", lambda: next(release.out.glob("host/state*checked*"), None))
    for name in ("stolen", "dismissed", "left"):
        shutil.rmtree(release.out / name)
    for service in ("web", "api"):
        release.serve(service)
    release.record()
    release.store()


def move_secret(release: Release, file: Path, **settings: object) -> None:
    """Stop a single server, and move its own secret out of its ``data_dir``."""
    node = release.last
    release.stop(node)
    shutil.move(node.data_dir / "cluster_secret", file)
    release.facts["secret"] = file.read_text().strip()
    settings["cluster_secret_file"] = str(file)
    node.config_file.write_text(json.dumps(json.loads(node.config_file.read_text()) | settings))


def seal(release: Release) -> None:
    service = KeyService(release.directory / "service")
    shutil.copy(service.directory / "key", release.out / "service.key")
    move_secret(release, release.out / "cluster_secret", cluster_secret_seal=service.commands)
    release.type(f"secret seal -no-reload -config-file={release.last.config_file}")
    release.start_ready()


def machine(release: Release, name: str, *options: str) -> WorkloadAgent:
    """Return the agent of a machine that joins with a JWT; its ``state_dir`` is the folder ``name``."""
    directory = Path(tempfile.mkdtemp(dir=release.directory))
    (directory / "jwt").write_text(jwts.sign(jwts.claims_at(release.clock.now(), machine=name)))
    joining = f"-join-file={release.directory}/cloud.machine", f"-jwt-file={directory}/jwt"
    return WorkloadAgent(directory, *release._agent(name)[1:], *joining, *options, program=release.program)


def log_in(release: Release, method: str, **claims: str) -> str:
    """Return the accessor ID of a new login."""
    login = {"AuthMethod": method, "BearerToken": jwts.sign(jwts.claims_at(release.clock.now(), **claims))}
    return release.last.request("POST", "/v1/acl/login", login).json()["AccessorID"]


def withdrawn(release: Release) -> None:
    """A single server that began from a backup. A revocation has withdrawn the old root, and is still open.

    ``host`` is the ``state_dir`` of a host that was killed just before the withdrawal, so it still trusts that root.
    """
    backup = release.directory / "inherited.snap"
    backup.write_bytes(release.ask("GET", "/v1/snapshot").body)
    move_secret(release, release.directory / "cluster_secret")
    release.last.wipe()
    release.last.extra = [f"-restore={backup}"]
    (release.out / "audit.log").unlink()
    release.start_ready()

    release.facts["first"] = release.active_root()
    release.facts["hosts"] = {name: release.join(name, f"-host-name={name}") for name in ("host", "stolen")}
    shutil.rmtree(release.out / "stolen")
    with release.agent("host", *release._agent("host"), "-exec=true"):
        release.ask("PUT", f"{CA}/revoke?host=stolen")
        await_holders(release)
        shorten(release)
        await_holders(release)
    release.ask("PUT", f"{CA}/revoke?step=withdraw")
    for service in ("web", "api"):
        release.serve(service)
    release.record()
    release.store()


def await_holders(release: Release) -> None:
    wait_for("the holders", lambda: release.ask("PUT", f"{CA}/revoke").json()["MayWithdraw"] or None, poll=1)


def post_quantum(release: Release) -> None:
    """A single server that has moved to an ML-DSA root and ML-DSA leaves. The service ``api`` has a key type of its own.

    ``host`` is the ``state_dir`` of a host with an ML-DSA key.
    """
    release.type("config set PrivateKeyType=mldsa PrivateKeyBits=65 LeafKeyType=mldsa-65 -allow-unchecked")
    release.type("services set api -key-type=mldsa-44 -allow-unchecked")
    release.join("host")
    for service in ("web", "api"):
        release.serve(service)
    release.record()
    release.store()


def holders(release: Release) -> None:
    """A single server whose leader finishes a revocation by itself, but the host ``failing`` blocks it.

    Each other host is named after its fate. ``stranded`` has missed an earlier revocation, whose stolen host was ``readmitted``.
    Only the records of holders know who has read the cached leaves, so the server stops in order.
    """
    hosts = release.facts["hosts"] = {
        name: release.join(name, f"-host-name={name}") for name in ("stranded", "readmitted")
    }
    release.type("revoke -host=readmitted -skip-away -settle=0s")
    release.type("readmit readmitted")
    hosts |= {name: release.join(name, f"-host-name={name}") for name in ("stolen", "dismissed", "skipped", "failing")}
    release.type(f"invite invited -ensure -service=web -out={release.directory}/invited.join")
    for service in ("web", "api"):
        release.serve(service)

    def named(group: str) -> set[str]:
        return {holder["Holder"] for holder in release.ask("GET", f"{CA}/holders").json()[group]["Named"]}

    shutil.rmtree(release.directory / "failing")  # new files make the agent run its command
    with release.agent("failing", *release._agent("failing"), "-exec=false"):
        wait_for("the failure", lambda: release.ask("GET", f"{CA}/holders").json()["Failing"] or None, poll=1)
    wait_for("the absence", lambda: {"host failing", "host dismissed"} <= named("Away") or None, poll=1)
    release.type("holders dismiss dismissed")
    release.ask("PUT", f"{CA}/revoke?host=stolen&finish&skip-away&settle=2s")
    for name in hosts:
        shutil.rmtree(release.out / name)
    release.facts["revocation"] = release.ask("PUT", f"{CA}/revoke?plan").json()
    release.record(joins_host=False)
    release.stop(release.last)
    release.store()


def mesh(release: Release) -> None:
    """A single server that ``apply`` has brought to ``written.hcl``. ``exported.hcl`` and ``exported.json`` are its exports."""
    written = release.out / "written.hcl"
    written.write_text(MESH.replace("PUBLIC_KEY", json.dumps(jwts.public_pem())))
    for service in ("web", "api"):
        release.serve(service)
    release.type(f"apply {written}")
    (release.out / "exported.hcl").write_text(release.type("export"))
    (release.out / "exported.json").write_text(release.type("export -format=json"))
    release.record()
    release.store()


def main(program, commit):
    three, (port,) = ("n1", "n2", "n3"), free_ports(1)
    names = dict.fromkeys(("leaf_dns_names", "leaf_common_name"), "{service}.mesh")
    stories = (
        (builtin, three, {}),
        (vault, ("n1",), {}),
        (removals, three, {"https": port}),
        (federated, ("n1",), {"https": port, "ca_config": {"trust_domain": "us.example", **names, **LASTING}}),
        (device, ("n1",), {}),
        (machines, ("n1",), {"https": port, "ca_config": LASTING}),
        (withdrawn, ("n1",), {"https": port, "ca_config": LASTING}),
        (post_quantum, ("n1",), {"https": port, "ca_config": LASTING}),
        (holders, ("n1",), {"https": port, "ca_config": LASTING}),
        (mesh, ("n1",), {"ca_config": LASTING}),
        (signer, ("n1",), {"ca_config": LASTING}),
    )
    folder = Path(__file__).resolve().parent / commit
    if not (folder / "chart").exists():
        chart(commit, folder / "chart")
    with tempfile.TemporaryDirectory() as scratch:
        clock = MovedClock(Path(scratch))
        os.environ.update(clock.wall)
        for story, servers, options in stories:
            out = folder / story.__name__
            clock.advance(-clock.ahead if story is vault else int(MADE_AT.timestamp() - clock.now()))
            if not out.exists():
                with Release(program, clock, Path(scratch, story.__name__), out, servers, **options) as release:
                    story(release.start_ready())


if __name__ == "__main__":
    main(*sys.argv[1:])
