"""Create root certificates and verify chains with the ``openssl`` program."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.testkit.rigs.nodes import split_chain
from tests.testkit.waiting import HANG_LIMIT

SUBJECT = "/C=US/ST=California/L=San Francisco/O=Example/CN=localhost"


@dataclass(frozen=True, slots=True)
class OwnRoot:
    """A root of an operator, PEM."""

    key: str
    certificate: str

    def configuration(self) -> dict[str, object]:
        """Return the body of a PUT request with this root, as in Consul's documentation."""
        return {
            "Provider": "consul",
            "Config": {"PrivateKey": self.key, "RootCert": self.certificate, "RotationPeriod": "2160h"},
        }


def run(*arguments: str) -> str:
    """Run openssl and return its output; AssertionError with its error message."""
    done = subprocess.run(["openssl", *arguments], capture_output=True, text=True, check=False, timeout=HANG_LIMIT)
    assert done.returncode == 0, f"openssl {' '.join(arguments)}: {done.stderr}"
    return done.stdout


def make_root(directory: Path, trust_domain: str) -> OwnRoot:
    """Create a valid RSA root."""
    directory.mkdir(parents=True, exist_ok=True)
    key, certificate = directory / "root.key", directory / "root.crt"
    extensions = (
        "basicConstraints=critical,CA:TRUE",
        "keyUsage=critical,digitalSignature,keyCertSign,cRLSign",
        f"subjectAltName=URI:spiffe://{trust_domain}",
    )
    added = [word for extension in extensions for word in ("-addext", extension)]
    made = ["-newkey", "rsa:2048", "-nodes", "-keyout", str(key), "-out", str(certificate)]
    run("req", "-x509", *made, "-days", "3650", "-sha256", "-subj", SUBJECT, *added)
    return OwnRoot(key.read_text(), certificate.read_text())


def make_root_without_constraints(directory: Path, trust_domain: str) -> OwnRoot:
    """Create the example root of Consul's documentation, whose only extension is the URI."""
    directory.mkdir(parents=True, exist_ok=True)
    key, certificate, request = directory / "root.key", directory / "root.crt", directory / "root.csr"
    extensions = directory / "extensions"
    extensions.write_text(f"subjectAltName=URI:spiffe://{trust_domain}\n")
    run("req", "-new", "-newkey", "rsa:2048", "-nodes", "-keyout", str(key), "-out", str(request), "-subj", SUBJECT)
    made = ["-in", str(request), "-signkey", str(key), "-out", str(certificate), "-extfile", str(extensions)]
    run("x509", "-req", *made, "-days", "3650", "-sha256")
    return OwnRoot(key.read_text(), certificate.read_text())


def accepts(directory: Path, chain: str, *roots: str) -> bool:
    """Return whether ``openssl verify`` accepts the first certificate of ``chain`` with the others as intermediates."""
    leaf, *rest = split_chain(chain)
    files = {"leaf": leaf, "rest": "".join(rest), "roots": "".join(root.rstrip("\n") + "\n" for root in roots)}
    for name, text in files.items():
        (directory / name).write_text(text)
    untrusted = ["-untrusted", str(directory / "rest")] if rest else []
    command = ["openssl", "verify", "-x509_strict", "-no-CApath", "-no-CAstore", "-CAfile", str(directory / "roots")]
    done = subprocess.run(
        [*command, *untrusted, str(directory / "leaf")], capture_output=True, text=True, check=False, timeout=HANG_LIMIT
    )
    return done.returncode == 0
