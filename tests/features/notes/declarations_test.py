"""Every step and warning has a declared code, with the declared values."""

import ast
import copy
from functools import cache
from pathlib import Path

import pytest

import caserver
from caserver.common.note_codes import NoteCode
from caserver.common.notes import LISTED_MAX, OPEN_CONNECTIONS, Note, distinct
from caserver.server.api.routes.openapi import document
from caserver.server.api.routes.table import ROUTES

PACKAGE = Path(caserver.__file__).parent
OF_EARLIER_RELEASES = (
    "ROOTS_READ_AT_START",
    "THIEF_MAY_HAVE_CREDENTIALS",
    "HOLDERS_NEED_NEW_TOKEN",
    "RESTART_FOR_ROOTS",
    "REJECTION_WITHOUT_RESTART",
)


@cache
def nodes():
    """Return the syntax of the code that writes notes."""
    texts = (path.read_text() for wing in ("server", "pki", "cli") for path in (PACKAGE / wing).rglob("*.py"))
    return [node for text in texts if "Note(" in text for node in ast.walk(ast.parse(text))]


@pytest.mark.slow
def test_each_note_is_made_with_the_values_of_its_code():
    for node in nodes():
        match node:
            case ast.Call(
                func=ast.Name("Note") | ast.Attribute(attr="Note"), args=[ast.Attribute(ast.Name("NoteCode"), name), _]
            ):
                assert {keyword.arg for keyword in node.keywords} == set(NoteCode[name].value_names), name


@pytest.mark.slow
def test_each_code_is_used_and_only_other_releases_cause_other():
    attributes = (node for node in nodes() if isinstance(node, ast.Attribute))
    used = {node.attr for node in attributes if isinstance(node.value, ast.Name) and node.value.id == "NoteCode"}

    assert used | {OPEN_CONNECTIONS.code.name} == {code.name for code in NoteCode} - {"OTHER", *OF_EARLIER_RELEASES}


def test_the_openapi_document_has_the_codes_beside_all_steps_warnings_and_effects():
    schemas = document(ROUTES)["components"]["schemas"]

    for name, schema in schemas.items():
        members = schema.get("properties", {})
        for kind in ("Step", "Warning", "Effect"):
            assert (f"{kind}s" in members) == (f"{kind}Codes" in members), name
    assert set(schemas["NoteCode"]["enum"]) == set(NoteCode)
    assert "* `ReplaceRoot`: root, seconds" in schemas["Coded"]["properties"]["Values"]["description"]


def test_notes_are_the_same_by_their_facts_and_by_their_sentence_only_without_a_code():
    notes = [
        Note(NoteCode.REMOVE_ROOT, "first", root="aa"),
        Note(NoteCode.REMOVE_ROOT, "in other words", root="aa"),
        Note(NoteCode.REMOVE_ROOT, "first", root="bb"),
        *(Note(NoteCode.OTHER, text) for text in ("one", "two", "one")),
    ]

    assert distinct(notes) == ("first", "first", "one", "two")


def test_a_note_about_a_large_fleet_lists_only_the_first_names():
    hosts = [f"web-{number}" for number in range(LISTED_MAX + 1)]

    assert Note(NoteCode.HOSTS_SHUT_DOWN, "text", hosts=hosts).names("hosts") == hosts[:-1]


def test_a_copy_of_a_note_keeps_its_facts():
    note = copy.deepcopy(Note(NoteCode.REMOVE_ROOT, "text", root="aa"))

    assert (note, note.coded) == ("text", {"Code": "RemoveRoot", "Values": {"root": "aa"}})
