"""The part of the frozen output that all released spellings share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TextIO

from caserver.cli.released.phrases import PHRASES, PHRASES_OF
from caserver.cli.wording.causes import Attempt, Wording, after
from caserver.cli.wording.printer import Printer
from caserver.client.failures import ClientError, ConnectionFailed, UnexpectedResponse

# ruff: noqa: D102 - the methods are those of Printer


class FrozenPrinter(Printer):
    """Prints what the releases have printed."""

    def __init__(self, environ: Mapping[str, str], command: str = "") -> None:
        super().__init__(environ)
        self._phrases = PHRASES | PHRASES_OF.get(command, {})

    def phrase(self, template: str) -> str:
        return self._phrases.get(template, template)

    def failed_request(self, error: ClientError, action: Attempt | None) -> Wording:
        if isinstance(error, UnexpectedResponse):
            return Wording(after(action, ""), str(error), error.remedy)
        return Wording(after(action, str(error)), remedy=error.remedy)

    def most_telling(self, errors: Sequence[ClientError]) -> ClientError:
        return max(errors, key=lambda error: not isinstance(error, ConnectionFailed))

    def exception(self, error: Exception) -> str:
        return str(error)

    def usage(self, words: str, synopsis: str, example: str) -> str:
        return super().usage(words, synopsis, "")

    def unparsed(self, fault: str, usage: str) -> str:
        return f"{fault}\n{usage}\nFailed to parse args: {fault}"

    def painted(self, text: str, coloured: str) -> str:
        return text

    def warning_label(self, text: str, coloured: str) -> str:
        return text

    def can_draw_on(self, stream: TextIO) -> bool:
        return False

    def show_list(self, in_full: Callable[[], None], in_lines: Callable[[], None]) -> None:
        in_full()

    def data(self, text: str) -> str:
        return text


class KeptNamePrinter(FrozenPrinter):
    """For a name that was always short, such as `init`. A terminal gets colour."""

    painted = Printer.painted
    can_draw_on = Printer.can_draw_on
