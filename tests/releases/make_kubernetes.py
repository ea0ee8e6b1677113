"""The stories of ``make`` for Kubernetes: the objects of the signer, and the values of the chart."""

import ipaddress
import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.releases.make_release import CA, Release
from tests.releases.samples import DAYS, START
from tests.testkit.builders.company import Company
from tests.testkit.processes.cluster import LOOPBACK, ROOT, dies_with_us, wait_for
from tests.testkit.programs.helm import helm
from tests.testkit.programs.kubernetes import APIServer, api_server
from tests.testkit.programs.kubernetes_secrets import files_of, grant, secret_path, signer_settings

LEASE = "/apis/coordination.k8s.io/v1/namespaces/caserver/leases/caserver-signer"
_BLOCKS = {"shop/web-tls": {"service": "web", "check": ["web:443"]}, "jobs/batch-tls": {"service": "batch"}}
_PLACEMENT = {
    "resources": {"requests": {"cpu": "1", "memory": "2Gi"}, "limits": {"memory": "3Gi"}},
    "nodeSelector": {"pool": "ca"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
    "priorityClassName": "high",
}
_IMAGE = {"repository": "registry.example.com/caserver", "tag": "own", "pullPolicy": "Always", "pullSecrets": ["pull"]}
_VALUES = {
    "everything": {
        "image": _IMAGE,
        "servers": {
            "replicas": 5,
            "storage": {"size": "2Gi", "className": "fast"},
            "settings": {
                "datacenter": "eu",
                "log_level": "debug",
                "log_json": False,
                "performance": {"raft_multiplier": 5, "rpc_hold_timeout": "9s"},
                "tls": {"names": ["ca.example.com"]},
            },
            **_PLACEMENT,
        },
        "signer": {
            "replicas": 3,
            "secrets": _BLOCKS,
            "podCertificates": {
                "services": {"db": {"accounts": ["shop/db"]}},
                "namespaces": {"team": {"prefix": "team-"}},
                "signerName": "example.com/mesh",
            },
            "login": {"authMethod": "kubernetes", "audience": "mesh"},
            "settings": {
                "secret_delay": "3m",
                "refresh_after": "2h",
                "cluster_name": "eu",
                "trust_domain": "eu.example",
                "log_level": "debug",
                "log_json": False,
            },
            **_PLACEMENT,
        },
    },
    "signer_alone": {
        "image": _IMAGE,
        "servers": {"enabled": False},
        "signer": {
            "servers": ["https://ca1.example.com:8501"],
            "secrets": _BLOCKS,
            "caSecret": "own-ca",
            "tokenSecret": "own-token",
        },
    },
}


def chart(commit: str, out: Path) -> None:
    """Store the defaults of the release's chart. Store each set of values as NAME.json, and its objects as NAME.yaml."""
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", f"{commit}:deploy/helm/caserver"], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        out.mkdir(parents=True)
        shutil.copy(Path(directory, "values.yaml"), out)
        for name, values in _VALUES.items():
            (out / f"{name}.json").write_text(json.dumps(values, indent=1) + "\n")
            objects = helm("template", "caserver", directory, "--namespace=caserver", values=values)
            (out / f"{name}.yaml").write_text(objects)


@contextmanager
def lasting_api_server(directory: Path) -> Iterator[APIServer]:
    """Run an API server whose certificate is valid at any date, because only some of its clients have a moved clock."""
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(LOOPBACK))])
    own = Company.root(START, days=DAYS, extensions=[(address, False)], without=[x509.KeyUsage])
    directory.mkdir()
    (directory / "apiserver.crt").write_text(own.pem)
    (directory / "apiserver.key").write_bytes(own.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    with api_server(directory, pod_certificates=False) as kubernetes:
        yield kubernetes


def signer(release: Release) -> None:
    """A single server whose signer keeps two Secrets. A revocation has rotated, and is on hold.

    ``secrets.json`` and ``lease.json`` are the objects in Kubernetes after the signer has stopped. One Secret has a check, and
    therefore a former identity. The Lease remembers the withdrawal of the first root.
    """
    policy = {"Name": "signer", "Rules": 'service_prefix "" { policy = "write" }'}
    release.ask("PUT", "/v1/acl/policy", policy)
    token = release.ask("PUT", "/v1/acl/token", {"Policies": [{"Name": "signer"}]}).json()
    (release.directory / "token").write_text(token["SecretID"])
    release.facts |= {"signer": token, "blocks": _BLOCKS, "first": release.active_root()}

    with lasting_api_server(release.directory / "kubernetes") as kubernetes:

        def stored(path: str) -> Any:
            return kubernetes.call("GET", path)

        def await_roots() -> None:
            bundle = "".join(root["RootCert"] for root in release.ask("GET", f"{CA}/roots").json()["Roots"])
            key_id = bytes.fromhex(release.active_root()["SigningKeyID"].replace(":", ""))

            def has_followed(title: str) -> bool:
                if not (answer := kubernetes.send("GET", secret_path(title))).ok:
                    return False
                files = files_of(answer.json())
                leaf = x509.load_pem_x509_certificate(files["tls.crt"])
                issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
                return (issuer, len(files["ca.crt"])) == (key_id, len(bundle))

            wait_for("the roots in the Secrets", lambda: all(map(has_followed, _BLOCKS)) or None, poll=1)

        grant(kubernetes, _BLOCKS)
        access = {"servers": [release.last.url], "token_file": release.directory / "token", "secret_delay": "1s"}
        file = release.directory / "signer.json"
        file.write_text(json.dumps(access | signer_settings(kubernetes, _BLOCKS), default=str))
        with subprocess.Popen(dies_with_us([release.program, "signer", f"-config-file={file}"])) as process:
            try:
                await_roots()
                for action in ("distrust", "withdraw"):
                    release.ask("PUT", f"{CA}/{action}?root={release.facts['first']['ID']}")
                await_roots()
                for query in ("service=web&finish&settle=1h", "hold"):
                    release.ask("PUT", f"{CA}/revoke?{query}")
                await_roots()
            finally:
                process.terminate()
        secrets = [stored(secret_path(title)) for title in _BLOCKS]
        (release.out / "secrets.json").write_text(json.dumps(secrets, indent=1) + "\n")
        (release.out / "lease.json").write_text(json.dumps(stored(LEASE), indent=1) + "\n")
    for service in ("web", "api"):
        release.serve(service)
    release.record()
    release.store()
