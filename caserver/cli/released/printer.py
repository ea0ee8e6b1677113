"""The part of the frozen output that all released spellings share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TextIO

from caserver.cli.released.phrases import PHRASES, PHRASES_OF
from caserver.cli.wording.causes import Attempt, Wording, after
from caserver.cli.wording.printer import Printer
from caserver.client.failures import ClientError, ConnectionFailed

# ruff: noqa: D102 - the methods are those of Printer


class FrozenPrinter(Printer):
    """Prints what the releases have printed."""

    def __init__(self, environ: Mapping[str, str], command: str = "") -> None:
        super().__init__(environ)
        self._phrases = PHRASES | PHRASES_OF.get(command, {})

    def phrase(self, template: str) -> str:
        return self._phrases.get(template, template)

    def failed_request(self, error: ClientError, action: Attempt | None) -> Wording:
        return Wording(after(action, str(error)), super().failed_request(error, action).remedy)

    def most_telling(self, errors: Sequence[ClientError]) -> ClientError:
        return max(errors, key=lambda error: not isinstance(error, ConnectionFailed))

    def exception(self, error: Exception) -> str:
        return str(error)

    def unparsed(self, fault: str, usage: str) -> str:
        return f"{fault}\n{usage}\nFailed to parse args: {fault}"

    def can_draw_on(self, stream: TextIO) -> bool:
        return False

    def show_list(self, in_full: Callable[[], None], in_lines: Callable[[], None]) -> None:
        in_full()

    def data(self, text: str) -> str:
        return text

    def with_result(self, details: str, result: str, *, was_first: bool = False) -> str:
        return f"{result}\n{details}" if was_first else details


class KeptNamePrinter(FrozenPrinter):
    """For a name that was always short, such as `init`. A terminal gets colour."""

    can_draw_on = Printer.can_draw_on
