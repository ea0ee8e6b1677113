from __future__ import annotations

import pydoc

import pytest

from caserver.cli import main
from caserver.cli.manual.help import FORMER, pages, render

PAGE = """\
# Title of a page

A paragraph with `code`, **bold words** and a link to [the operations](../reference/operations.md#codes),
which is filled again. See [recovery](runbooks/recovery.md) and [Go](https://go.dev).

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


# Each page of release 0.2.0, and subjects that it had.
EARLIER_PAGES = {
    "access-control": ["Turn ACLs on", "Write rules", "tokens", "logins"],
    "api": ["Endpoints", "Renew a leaf"],
    "architecture": ["The life of a leaf"],
    "configuration": ["Address templates", "Reload"],
    "consul": ["Move a CA", "consul-compatibility"],
    "containers": ["Docker Compose", "Servers in Kubernetes", "container-changes"],
    "development": ["Simulator"],
    "external-root": ["Install a chain", "company-chain"],
    "getting-started": ["Three servers"],
    "monitoring": ["Set it up", "metrics lists every alert"],
    "operations": ["help health", "help rotate", "help change-secret", "help proxies", "help metrics"],
    "production": ["Start the cluster", "help services", "help servers", "help install"],
    "providers": ["Your own root", "Vault and OpenBao"],
    "python": ["Identity", "python-client"],
    "recovery": ["backup", "restore", "lost-majority", "stolen-root", "servers"],
    "security": ["What you must protect", "Audit trail"],
    "sizing": ["Limits", "measurements"],
    "upgrading": ["upgrade finish", "releases"],
    "workload": ["Configuration", "exec_roots"],
}


@pytest.mark.parametrize(("name", "subjects"), EARLIER_PAGES.items(), ids=list(EARLIER_PAGES))
def test_every_page_of_an_earlier_release_still_leads_to_its_subjects(name, subjects, capsys):
    assert main(["help", name], {}) == 0

    printed = " ".join(capsys.readouterr().out.split())
    assert [each for each in subjects if each not in printed] == []


def test_a_former_page_names_only_pages_that_exist():
    assert {page for successors in FORMER.values() for page in successors} <= set(pages())


def test_several_words_name_one_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "Access", "control"], {}) == 0
    assert capsys.readouterr().out.startswith("Access control")


def test_a_mistyped_topic_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "recovry"], {}) == 1
    assert 'there is no page "recovry"; did you mean "recovery"?' in capsys.readouterr().err


def test_an_unknown_topic_leads_to_the_list(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "xyz"], {}) == 1
    assert "`caserver help` lists the pages" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["revoke", "hosts delete", "connect ca roots", "acl"])
def test_a_command_without_a_page_gets_its_help(words, capsys):
    assert main([*words.split(), "-h"], {}) == 0
    expected = capsys.readouterr().out

    assert main(["help", *words.split()], {}) == 0
    assert capsys.readouterr().out == expected


def test_the_marks_of_a_generated_table_are_hidden():
    assert render("<!-- begin -->\n| A |\n|---|\n| b |\n<!-- end -->\n", 60) == "A\nb\n"
