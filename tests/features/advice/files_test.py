"""A file has a mistake, and the refusal must lead to its correction."""

from pathlib import Path

import pytest

from tests.testkit.keys import key_pem
from tests.testkit.operator.obeying import Hand, Operator

MESH = 'policy "dev" {\n  rules = <<EOF\nservice "web" { policy = "write" }\nEOF\n}\n'
SERVER = 'data_dir = "data"\nconnect {{\n  enabled = true\n  ca_config {{\n    private_key = {}\n  }}\n}}\n'
CONFLICT = MESH.replace(
    "  rules", '<<<<<<< HEAD\n  description = "a"\n=======\n  description = "b"\n>>>>>>> other\n  rules'
)


@pytest.mark.parametrize(
    ("broken", "words", "corrected", "untrue"),
    [
        pytest.param(
            SERVER.format('"/opt/ca/key.pem"'),
            r"\b(text|content)s? of (the|that) (file|key)|PEM text",
            SERVER.format(f"<<EOF\n{key_pem('ec-256')}EOF"),
            "no such file",
            id="a path for a key",
        ),
        pytest.param(CONFLICT, r"resolve .*conflict|resolve it", MESH, "heredoc", id="a merge conflict"),
        pytest.param(
            MESH.replace("policy", "polcy", 1), 'did you mean "policy"', MESH, "data_dir", id="a misspelt block"
        ),
        pytest.param(MESH.removesuffix("}\n"), "check .*braces", MESH, "server", id="a missing brace"),
    ],
)
async def test_validate_names_the_mistake(place, broken, words, corrected, untrue):
    file = Path("file.hcl")
    file.write_text(broken)  # noqa: ASYNC240 - a few bytes
    correct = Hand(words, lambda: file.write_text(corrected))

    await Operator(place, correct, untrue=[rf"\b{untrue}\b"]).achieve("caserver validate file.hcl")


async def test_a_backup_into_a_missing_directory(place):
    create = Hand("create it", Path("backups").mkdir)

    await Operator(place, create, untrue=["caserver-new"]).achieve("caserver backup backups/ca.snap")
