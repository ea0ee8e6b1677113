from __future__ import annotations

import pydoc

import pytest

from caserver.cli import main
from caserver.cli.help import pages, render

PAGE = """\
# Title of a page

A paragraph with `code`, **bold words** and a link to [the operations](operations.md#codes),
which is filled again. See [recovery](recovery.md) and [Go](https://go.dev).

![A picture](picture.svg)

| Key | Meaning |
|---|---|
| `one` | a text that is so long that it does not fit into the line of the terminal |
| `a\\|b` | short |

* first item that is also too long for one line of the terminal and continues
* second

```console
$ caserver   version | cat
```
"""
RENDERED = """\
Title of a page

A paragraph with code, bold words and a link to the
operations (caserver help operations), which is filled
again. See recovery and Go <https://go.dev>.

Key  Meaning
one  a text that is so long that it does not fit into the
     line of the terminal
a|b  short

* first item that is also too long for one line of the
  terminal and continues
* second

    $ caserver   version | cat
"""


def test_a_page_is_readable_without_markdown() -> None:
    assert pydoc.plain(render(PAGE, 60)) == RENDERED


@pytest.mark.parametrize("page", ["", *pages()])
def test_every_page_fits_into_a_small_terminal(
    page: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "80")

    assert main(["help", *filter(None, [page])], {}) == 0

    printed = capsys.readouterr().out
    assert len(printed.splitlines()) > 10
    assert [line for line in printed.splitlines() if len(line) > 80 and not line.startswith(" ")] == []
    assert not any(mark in printed for mark in ("](", "|---", "```", "**", "\b"))


def test_several_words_name_one_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "Access", "control"], {}) == 0
    assert capsys.readouterr().out.startswith("Access control")


def test_a_mistyped_topic_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "recovry"], {}) == 1
    assert 'there is no page "recovry"; did you mean "recovery"?' in capsys.readouterr().err


def test_an_unknown_topic_leads_to_the_list(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "xyz"], {}) == 1
    assert "`caserver help` lists the pages" in capsys.readouterr().err
