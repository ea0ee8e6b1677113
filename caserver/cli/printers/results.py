"""The result of a command, as text or as JSON. With -format=json, standard output has the JSON and nothing else."""

from __future__ import annotations

from collections.abc import Callable

from caserver.cli.frame.flags import Flag, Parsed
from caserver.cli.printers.output import as_json, complain, say, show
from caserver.cli.wording.printer import printer

DRY_RUN_DONE = "This is a dry run: nothing was changed."
HERE, ADMIN_SHELL = "this machine", "admin shell"
# The flag of the commands that set up a machine.
SETUP_FORMAT = Flag(
    "format",
    "Output format. The default is text. The JSON says whether anything has changed, or would change in a dry run, and "
    "lists files and next commands. It has no secret. Messages then go to standard error.",
    choices=("text", "json"),
)


def show_data[DocumentT](parsed: Parsed, document: DocumentT, as_text: Callable[[DocumentT], str]) -> None:
    """Like ``output.show``, but the printer decides whether empty lines at the end stay."""
    show(parsed, document, lambda found: printer().data(as_text(found)))


def narrate(parsed: Parsed, text: str) -> None:
    """Print a message about one step of a command that ends with ``conclude``."""
    (complain if parsed.text("format") == "json" else say)(text)


def conclude(parsed: Parsed, document: object) -> None:
    """Print the result if the user has asked for JSON. The text was printed step by step, with ``narrate``."""
    if parsed.text("format") == "json":
        say(as_json(document))


def next_command(place: str, command: str) -> dict[str, str]:
    """Return an item of the member ``Next``. ``place`` is ``HERE``, ``ADMIN_SHELL`` or the address of a server."""
    return {"On": place, "Command": command}


def with_result(details: str, result: str, *, was_first: bool = False) -> str:
    """Return the output of a change, with the result last. ``was_first``: the released spelling has it first."""
    return printer().with_result(details, result, was_first=was_first)
