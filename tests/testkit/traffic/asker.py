"""Handshakes that need another Python than that of the tests. ``ask`` runs this file with such a Python."""

from __future__ import annotations

import json
import ssl
import subprocess
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from caserver.client.post_quantum.programs import verdict_of_program
from caserver.client.probe import Probe
from caserver.common.text.fields import Secret
from caserver.pki.post_quantum.trial import Trial
from caserver.pki.tls import probing_context
from tests.testkit.processes.cluster import LOOPBACK, ROOT
from tests.testkit.traffic.callers import HTTP, converse


def ask(python: str | Path, ports: Mapping[str, int], **questions: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Return the answers by question and program.

    For a trial, the answer is the verdict. For a ``Chain`` with its ``Key``, it is whether the program answers a request.
    For an empty question, it is the chain that the program serves.
    """
    given = json.dumps([ports, questions])
    return json.loads(subprocess.check_output([python, "-m", __name__], input=given, text=True, cwd=ROOT))


def _answer(question: Mapping[str, str], port: int) -> str | bool:
    if not question:
        return Probe((LOOPBACK, port)).shake("localhost").chain
    if "Control" in question:
        shake = partial(Probe((LOOPBACK, port)).shake, "localhost", waits=True)
        return verdict_of_program(shake, msgspec.convert(question, Trial))
    try:
        converse(port, HTTP, probing_context(question["Chain"], Secret(question["Key"])))
    except (ssl.SSLError, ConnectionError) as exc:
        if isinstance(exc, ConnectionRefusedError):  # a program that is down has refused nobody
            raise
        return False
    return True


def _main() -> None:
    ports, questions = json.load(sys.stdin)
    with ThreadPoolExecutor(32) as pool:  # most of the time is the wait for a refusal
        asked = {
            name: {program: pool.submit(_answer, question, port) for program, port in ports.items()}
            for name, question in questions.items()
        }
    json.dump(asked, sys.stdout, default=lambda future: future.result())


if __name__ == "__main__":
    _main()
