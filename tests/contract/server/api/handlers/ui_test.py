"""The page at ``/ui/`` is served safely, and only what has changed is sent again."""

from __future__ import annotations

import gzip
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.world import running

UI = Path(__file__).resolve().parents[5] / "caserver" / "server" / "ui"


async def test_the_page_and_everything_that_it_loads_is_served() -> None:
    async with running() as world:
        page = await world.fetch("GET", "/ui/")
        loaded = set(re.findall(r'(?:src|href)="([^":#]+)"', page.text))
        for file in UI.glob("*.js"):
            loaded |= set(re.findall(r"^import .* from '\./(.+)';", file.read_text(), re.MULTILINE))
        kinds = {name: (await world.fetch("GET", f"/ui/{name}")).headers["Content-Type"] for name in loaded}

    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    generated = "program.js"
    assert {*kinds, "index.html"} == {generated, *(file.name for file in UI.iterdir())}, (
        "a file is missing, or nothing uses it"
    )
    assert {kind for name, kind in kinds.items() if name.endswith(".js")} == {"text/javascript; charset=utf-8"}
    assert kinds["page.css"] == "text/css; charset=utf-8"


async def test_the_page_can_run_no_foreign_script() -> None:
    async with running() as world:
        page = await world.fetch("GET", "/ui/")

    policy = dict(each.strip().partition(" ")[::2] for each in page.headers["Content-Security-Policy"].split(";"))
    assert policy["default-src"] == policy["frame-ancestors"] == policy["base-uri"] == "'none'"
    assert policy["script-src"] == policy["style-src"] == policy["connect-src"] == "'self'"
    assert policy["require-trusted-types-for"] == "'script'"
    assert not re.search(r"<script>|<style|style=|\son\w+=", page.text), "the policy blocks inline code"


async def test_an_unchanged_file_is_not_sent_again() -> None:
    async with running() as world:
        first = await world.fetch("GET", "/ui/page.js", headers={"Accept-Encoding": "gzip"})
        tag = {"If-None-Match": first.headers["ETag"]}
        again = await world.fetch("GET", "/ui/page.js", headers=tag)
        other = await world.fetch("GET", "/ui/page.css", headers=tag)

    assert gzip.decompress(first.body) == (UI / "page.js").read_bytes()
    assert first.headers["Cache-Control"] == "no-cache"
    assert (again.status, again.body, again.headers["ETag"]) == (304, b"", first.headers["ETag"])
    assert "Content-Length" not in again.headers
    assert other.status == 200


@pytest.mark.parametrize("name", ["nothing.js", "../api/ui.py", "%2e%2e/errors.py", "page.js/"])
async def test_other_files_are_not_served(name: str) -> None:
    async with running() as world:
        assert (await world.fetch("GET", f"/ui/{name}")).status in {301, 404}


async def test_the_page_can_be_turned_off() -> None:
    async with running() as world:
        settings = world.node.settings()
        off = replace(settings, http=replace(settings.http, has_ui=False))
        await world.server.close()
        world.server = ApiServer(replace(world.node, settings=lambda: off), [Listener("127.0.0.1", 0)])
        await world.server.start()
        answered = await world.fetch("GET", "/ui/")

    assert (answered.status, "ui_config" in answered.text) == (404, True)
