"""Colour and the display of progress, on a pseudo-terminal and in pipes."""

import io
from contextlib import redirect_stderr, redirect_stdout, suppress

import pytest

from caserver.cli.printers import progress
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import complain, say, table
from caserver.cli.released.printer import FrozenPrinter, KeptNamePrinter
from caserver.cli.wording.printer import Printer, printing_with
from tests.testkit.doubles.screen import screen


def short(**environ):
    return printing_with(Printer(environ))


@pytest.mark.parametrize(
    ("environ", "printer", "shown"),
    [
        ({}, Printer, "\x1b[31mFAIL\x1b[0m\n"),
        ({"NO_COLOR": ""}, Printer, "\x1b[31mFAIL\x1b[0m\n"),
        ({"NO_COLOR": "1"}, Printer, "FAIL\n"),
        ({"TERM": "dumb"}, Printer, "FAIL\n"),
        ({}, KeptNamePrinter, "\x1b[31mFAIL\x1b[0m\n"),
        ({}, FrozenPrinter, "FAIL\n"),
    ],
)
def test_only_the_terminal_of_a_short_name_gets_colour(environ, printer, shown):
    style = printing_with(printer(environ))
    with screen() as terminal, redirect_stdout(terminal.stream), redirect_stderr(io.StringIO()) as pipe, style:
        say(paint("FAIL", Colour.BAD))
        complain(paint("FAIL", Colour.BAD))

    assert (terminal.written, pipe.getvalue()) == (shown, "FAIL\n")


def test_painted_cells_stay_aligned_and_the_text_of_users_stays_text():
    with (
        screen() as terminal,
        redirect_stdout(terminal.stream),
        short(),
        progress.shown_on(terminal.stream, stays=True),
    ):
        say(table([[paint("ok", Colour.GOOD), "a"], ["failing", paint("\x1b[2J", Colour.BAD)]]))
        progress.update("\x1b[2J")

    assert terminal.seen == "ok       a\nfailing  \\u001b[2J\n\\u001b[2J\n"


def steps(stream):
    with redirect_stdout(stream), progress.shown_on(stream):
        progress.update("2 left, 9 s", line="2 left")
        progress.update("2 left, 8 s", line="2 left")
        say("a message")
        progress.update("1 left, 7 s", line="1 left")
        raise KeyboardInterrupt


def test_a_terminal_keeps_only_the_messages_also_after_an_interruption():
    with screen(columns=8) as terminal, short(), suppress(KeyboardInterrupt):
        steps(terminal.stream)

    assert terminal.seen == "a message\n"
    assert "\x1b[?7l1 left, 7 s\n\x1b[?7h" in terminal.written, "a line that wraps could not be erased"


def test_a_pipe_and_no_color_get_each_line_once():
    with screen() as terminal, short(NO_COLOR="1"), suppress(KeyboardInterrupt):
        steps(terminal.stream)
    with short(), suppress(KeyboardInterrupt):
        steps(pipe := io.StringIO())

    assert terminal.written == pipe.getvalue() == "2 left\na message\n1 left\n"
