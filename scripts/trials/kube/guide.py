"""Reads the commands of the manual, and types them in a node."""

from __future__ import annotations

import re
import shlex
import textwrap
import time

from scripts.trials.kube.node import Node, require, wait
from tests.testkit.manual import section

GUIDE = "guides/kustomize.md"
CHANGES = "reference/container-changes.md"
TO_TWO_PODS = (f"{GUIDE}#start-the-servers", f"{GUIDE}#give-pods-certificates")
COMMANDS_MAX = 8
ANSWER = "web answers 200"


def blocks(text: str) -> list[list[str]]:
    """Return the commands of each console block. A command goes on in indented lines; other lines are output."""
    found = re.findall(r"^ *```console\n(.+?)^ *```", text, re.MULTILINE | re.DOTALL)
    return [re.findall(r"^(?:\$|admin#) (.+(?:\n .+)*)", textwrap.dedent(block), re.MULTILINE) for block in found]


def commands(link: str, block: int | None = None) -> list[str]:
    """Return the commands of a section, or of one of its blocks."""
    found = blocks(section(link))
    return [each for typed in found for each in typed] if block is None else found[block]


def count(command: str) -> int:
    """Return how many commands a user types with this one. A pipe is one; each part of a chain or loop is another."""
    words = shlex.shlex(re.sub(r"(\\|\||&&)\n", r"\1", command).replace("\n", " ; "), punctuation_chars=True)
    return 1 + sum(each in ("&&", "||", ";", "&") for each in [*words][:-1])


def type_all(node: Node, typed: list[str], directory: str = ".") -> str:
    """Type commands as in one terminal, and return the output of the last one; Failed if one fails."""
    require(typed, "the manual has no commands there")
    output = ""
    for command in typed:
        node.say(f"$ {command}".replace("\n", "\n        "))
        if command.startswith("export "):
            node.remember(node.run(f"cd {directory}; {command}; declare -p {command.split()[1].partition('=')[0]}"))
        elif re.match(r"\w+\(\) \{", command):
            node.remember(f"{command}\nexport -f {command.partition('(')[0]}")
        elif command.endswith(" &"):  # the tunnel; a user starts it again when its pod is replaced
            node.start("tunnel", f"while :; do {command.removesuffix(' &')}; sleep 1; done")
            await_tunnel(node)
        else:
            output = node.run(f"cd {directory}\n{command}")
    return output


def type_section(node: Node, link: str, block: int | None = None, directory: str = ".") -> str:
    """Type the commands of a section, or of one of its blocks."""
    return type_all(node, commands(link, block), directory)


def await_tunnel(node: Node) -> None:
    """Wait until a server answers through the tunnel."""
    wait("the tunnel works", lambda: node.run("curl -fsS -m 5 127.0.0.1:8500/v1/status/ready && echo ready"))


def await_answer(node: Node, logs: str) -> None:
    """Wait until the last line that the command ``logs`` shows is an answer of web to shop."""
    began = time.monotonic()
    wait(f"`{logs}` ends with {ANSWER}", lambda: node.run(logs).rstrip().endswith(ANSWER), 180)
    node.say(f"{ANSWER}, after {time.monotonic() - began:.0f} s")
