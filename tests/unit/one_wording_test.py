"""Every message names the short commands, and the variables that win over Consul's."""

import ast
import re
from pathlib import Path

import pytest

import caserver
from tests.testkit.spellings import with_short_names

PACKAGE = Path(caserver.__file__).parent
# The first words of long spellings, which a message could complete from a variable.
BEGINNING = re.compile(
    r"caserver (connect |operator|snapshot)|caserver acl (?!bootstrap|enable|disable)|\bconnect ca\b"
)
WITH_LONG_SPELLINGS = {
    "commands.py",
    "cli/manual/overview.py",  # the help of the groups of long spellings
    "server/imports/first_release/files.py",  # advises a command of the first release
}
WITH_VARIABLES_OF_CONSUL = {
    "commands.py",
    "cli/calls/api.py",  # recognizes the address that admin.env has set
    "cli/files/init_texts.py",  # admin.env sets them
    "cli/files/folder_check.py",  # reads admin.env
    "server/replication/key_change.py",  # says what admin.env contains
}


def texts_of(file):
    if file.suffix == ".js":
        return file.read_text().splitlines()
    nodes = list(ast.walk(ast.parse(file.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [value for value in constants if isinstance(value, str)]


@pytest.fixture(scope="module")
def texts():
    files = [*PACKAGE.rglob("*.py"), *PACKAGE.rglob("*.js")]
    return [(file.relative_to(PACKAGE).as_posix(), text) for file in files for text in texts_of(file)]


def has_long_spelling(text):
    return " " in text and bool(BEGINNING.search(text) or with_short_names(text) != text)


@pytest.mark.parametrize(
    "text", ["run `caserver acl host list`.", "caserver connect ca ", "give it to `partner add`", "caserver agent -dev"]
)
def test_a_long_spelling_is_found(text):
    assert has_long_spelling(text)


@pytest.mark.slow
def test_no_message_names_a_long_spelling(texts):
    assert [(file, text) for file, text in texts if file not in WITH_LONG_SPELLINGS and has_long_spelling(text)] == []


@pytest.mark.slow
def test_no_message_names_a_variable_of_consul(texts):
    """Advice to set CONSUL_CACERT would not help a user who has set CASERVER_CACERT. See ``variable_in_use``."""
    named = [(file, text) for file, text in texts if re.search("CONSUL_[A-Z]", text)]

    assert [(file, text) for file, text in named if file not in WITH_VARIABLES_OF_CONSUL] == []
