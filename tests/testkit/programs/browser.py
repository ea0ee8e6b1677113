"""Headless Chromium, driven by Playwright."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.testkit.waiting import HANG_LIMIT

CHROMIUM = shutil.which("chromium")  # Debian's package

expect.set_options(timeout=1000 * HANG_LIMIT)


@contextmanager
def running_browser() -> Iterator[Browser]:
    """Run the browser. Meanwhile this thread cannot run an event loop of its own."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM)
        try:
            yield browser
        finally:
            browser.close()


def new_page(browser: Browser) -> Page:
    """Open a tab in a new profile. Its timers wait at most a second, so that no test waits for the page's next look."""
    page = browser.new_page(viewport={"width": 1280, "height": 900})
    page.set_default_timeout(1000 * HANG_LIMIT)
    page.add_init_script("{ const real = setTimeout; setTimeout = (task, ms) => real(task, Math.min(ms, 1e3)); }")
    return page


def check_accessibility(page: Page) -> None:
    """Look for violations of accessibility rules in the light design, and of those on colours in the dark one."""
    page.emulate_media(color_scheme="dark")
    dark = Axe().run(page, options={"runOnly": ["color-contrast"]})
    page.emulate_media(color_scheme="light")
    light = Axe().run(page)
    assert not dark.violations_count, dark.generate_report()
    assert not light.violations_count, light.generate_report()
