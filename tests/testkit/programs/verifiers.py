"""Asks the programs Go and Java whether they accept chains."""

from __future__ import annotations

import base64
import json
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from caserver.pki import keys
from caserver.pki.certificates import load_certificate
from caserver.pki.paths import leaf_refusal
from caserver.pki.proof import Cell, Credentials, prove
from tests.testkit.builders import mesh
from tests.testkit.builders.mesh import NOW
from tests.testkit.keys import private_key

needs_go = pytest.mark.skipif(shutil.which("go") is None, reason="go is not installed")
needs_java = pytest.mark.skipif(shutil.which("javac") is None, reason="the JDK is not installed")
AT = int(NOW.timestamp())
KEY = keys.pkcs8_pem(private_key(mesh.LEAF_KEY))


@dataclass
class Question:
    chain: list[str]
    roots: list[str]
    at: int = AT  # not for Go

    def proof(self) -> list[str]:
        return prove([Cell("leaf", Credentials("".join(self.chain), KEY), tuple(self.roots))], NOW)

    def by_rules(self) -> str | None:
        leaf, *chain = map(load_certificate, self.chain)
        return leaf_refusal(leaf, chain, [*map(load_certificate, self.roots)])


def go_errors(questions: list[Question], at: int = AT) -> list[str]:
    asked = json.dumps([{"Chain": each.chain, "Roots": each.roots, "At": at} for each in questions])
    program = Path(__file__).with_name("verify.go")
    return json.loads(
        subprocess.run(["go", "run", program], input=asked, stdout=subprocess.PIPE, text=True, check=True).stdout
    )


def java_errors(questions: list[Question]) -> list[str]:
    def packed(pems: list[str]) -> str:
        return base64.b64encode("".join(pems).encode()).decode()

    asked = "".join(f"{each.at} {packed(each.chain)} {packed(each.roots)}\n" for each in questions)
    command = ["java", "-XX:TieredStopAtLevel=1", Path(__file__).with_name("Verify.java")]
    return subprocess.run(command, input=asked, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
