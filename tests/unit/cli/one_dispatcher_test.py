"""Only the dispatcher knows the spelling, and the frozen texts stay in their folder."""

import ast
import re
from pathlib import Path
from string import Formatter

import pytest

import caserver
from caserver.cli import main
from caserver.cli.released.phrases import PHRASES, PHRASES_OF
from caserver.commands import ROWS
from tests.testkit.doubles.scripted import scripted_server

CLI = Path(caserver.__file__).parent / "cli"
NODES = [
    (file.relative_to(CLI).as_posix(), node)
    for file in CLI.rglob("*.py")
    for node in ast.walk(ast.parse(file.read_text()))
]
PLAIN = [(file, node) for file, node in NODES if not file.startswith("released/")]
DISPATCHER = {"dispatch.py", "frame/verbs.py"}
# Templates that all spellings print alike. Any other one needs its row in PHRASES.
ONE_WORDING = {
    "Cannot read the partners",
    "Cannot read the roots of the partner",
    "Cannot find the leader",
    "Cannot read the cluster",
    "Cannot put the revocation on hold",
    'Cannot write -out="{out}"',
    "Error after deleting {done} of these hosts; repeat the command",
    "Cannot dismiss the holder",
    "Cannot invite the host",
    "Error getting peers: Failed to retrieve raft configuration",
    "Error making the chains of the trial",
    'Error readmitting "{name}"',
    "Error with the CSR",
    "The old token still works, and the new one is in {pending}. Correct this, and repeat the command",
    "Tokens of logins are left, so repeat the command. Error deleting {name}",
    "{action}; the root is still trusted, so repeat the command in {seconds} s",
}


def importers_of(module):
    imports = ((file, node) for file, node in PLAIN if isinstance(node, ast.Import | ast.ImportFrom))
    return {
        file
        for file, node in imports
        for alias in node.names
        if module in f"{getattr(node, 'module', '')}.{alias.name}"
    }


def calls_of(*names):
    return [node for _, node in NODES if isinstance(node, ast.Call) and ast.unparse(node.func) in names]


def template_of(call):
    text = ast.literal_eval(call.args[0])
    return text if ast.unparse(call.func) == "Phrase" else f"Cannot {text}"


def places_in(template):
    return {name for _, name, _, _ in Formatter().parse(template) if name is not None}


def test_only_the_dispatcher_loads_frozen_texts_and_installs_a_printer():
    assert importers_of("cli.released") == {"dispatch.py"}
    assert importers_of("printer.printing_with") == {"dispatch.py"}


def test_no_command_asks_for_its_spelling():
    comparing = {
        file for file, node in NODES if isinstance(node, ast.Compare) and re.search(r"\.released\b", ast.unparse(node))
    }
    outside_printers = {
        file for file in importers_of("wording.printer") if not file.startswith(("printers/", "wording/"))
    }

    assert comparing == DISPATCHER
    assert outside_printers == {"dispatch.py", "frame/failures.py", "calls/failover.py"}
    assert not [ast.unparse(call) for call in calls_of("isinstance") if "Printer" in ast.unparse(call)]


@pytest.mark.parametrize(
    ("spelling", "start"), [("auth-methods delete", "Cannot delete"), ("acl auth-method delete", "Error deleting")]
)
def test_a_failed_deletion_has_the_words_of_its_spelling(spelling, start, capsys):
    with scripted_server() as server:
        server.answers("no", 400)
        assert main([*spelling.split(), "-name=a", f"-http-addr={server.address}"], {}) == 1

    assert capsys.readouterr().err.startswith(f'{start} auth method "a": ')


def test_a_reworded_phrase_keeps_its_frozen_wording():
    """Many commands share a template. If one of them rewords it, the row is still in use."""
    templates = set(map(template_of, calls_of("Phrase", "Action", "ActionByID", "kind.action")))

    assert templates - PHRASES.keys() == ONE_WORDING


def test_every_frozen_wording_has_its_phrase_and_its_values():
    calls = calls_of("Phrase", "Action", "ActionByID", "kind.action")
    for table in (PHRASES, *PHRASES_OF.values()):
        assert table.keys() - set(map(template_of, calls)) == set()
        for call in calls:
            template = template_of(call)
            assert places_in(template + table.get(template, "")) <= {keyword.arg for keyword in call.keywords}, template
    assert PHRASES_OF.keys() <= {row.name for row in ROWS}
