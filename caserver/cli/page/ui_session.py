"""Runs ``caserver ui``: hands the link to a browser or to the user, and waits for Ctrl-C.

Every user can read the arguments of a process. So the browser gets the path of a private file that redirects to the link, never
the link. The file is in the home directory and is not hidden, because a browser in a snap can read neither ``/tmp`` nor hidden
files. For a browser that still cannot read the file, the link is always printed, too.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
import signal
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from caserver.cli.calls.api import API
from caserver.cli.page.ui_gateway import ADDRESS, LINK_LIFETIME, Gateway
from caserver.cli.page.ui_verdict import PageVerdict
from caserver.cli.printers.output import complain, say_now
from caserver.common.environment import SystemClock, SystemEntropy

# Seconds. After this time, a read goes on at the next server. A server without a leader answers after 7 seconds, and a blocking
# query of the page after 5.
_READ_TIMEOUT = 10.0
_WRITE_TIMEOUT = 140.0  # longer than a server takes for a change, and shorter than the page waits
_REDIRECT = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="0;url={link}">
<title>caserver</title><a href="{link}">Open the page of caserver</a></html>
"""


def run(api: API, datacenter: str, environ: Mapping[str, str], *, may_open: bool) -> None:
    """Serve the page until a signal ends the command."""
    logging.getLogger("aiohttp.server").disabled = True  # another user's malformed requests must not reach the terminal
    asyncio.run(_Session(api, datacenter, environ, _browser(environ) if may_open else []).run())


class _Session:
    """One run of the command."""

    def __init__(self, api: API, datacenter: str, environ: Mapping[str, str], browser: list[str]) -> None:
        self._datacenter, self._environ, self._browser = datacenter, environ, browser
        reader, writer = api.for_threads(_READ_TIMEOUT), api.for_threads(_WRITE_TIMEOUT)
        self._gateway = Gateway(
            reader, writer, SystemClock(), SystemEntropy(), self._opened, verdict=PageVerdict(api, reader).read
        )
        self._redirect: Path | None = None

    async def run(self) -> None:
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, ended.set)
        async with self._gateway.listening():
            try:
                self._offer_link()
                if os.isatty(0):
                    signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # otherwise reading would stop a background job
                    loop.add_reader(0, self._read_line)
                await ended.wait()
            finally:
                self._remove_redirect()

    def _read_line(self) -> None:
        with suppress(OSError):
            if os.read(0, 4096):
                self._offer_link()
                return
        asyncio.get_running_loop().remove_reader(0)

    def _offer_link(self) -> None:
        link = self._gateway.new_link()
        is_opening = bool(self._browser) and self._open(link)
        lines = [
            f"Opening the page of {self._datacenter} in your browser. If it does not appear, open this link."
            if is_opening
            else f"Open this link to see the page of {self._datacenter}.",
            f"The link works once, within {LINK_LIFETIME // 60} minutes:\n\n    {link}\n",
        ]
        if not is_opening:
            ssh = _ssh_command(self._gateway.port, self._environ)
            lines.append(f"If your browser is on another machine, first run this command there:\n\n    {ssh}\n")
        lines.append("Press Enter for a new link, or Ctrl-C to end." if os.isatty(0) else "Press Ctrl-C to end.")
        say_now("\n".join(lines))

    def _open(self, link: str) -> bool:
        """Start the browser; return whether that was possible."""
        self._remove_redirect()
        # Programs that the browser starts must not inherit the token.
        environ = {
            name: value for name, value in self._environ.items() if not name.startswith(("CASERVER_", "CONSUL_"))
        }
        try:
            self._redirect = _write_redirect(link, self._environ.get("HOME"))
            subprocess.Popen(  # noqa: S603 - the user's own browser
                [*self._browser, self._redirect.as_uri()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=environ,
                start_new_session=True,  # Ctrl-C must not close the browser
            )
        except OSError as exc:
            self._remove_redirect()
            complain(f"Warning: cannot open a browser: {exc}")
            return False
        return True

    def _opened(self) -> None:
        self._remove_redirect()
        with suppress(OSError):  # a script may have read only the link
            say_now("A browser has opened the link.")

    def _remove_redirect(self) -> None:
        if self._redirect is not None:
            self._redirect.unlink(missing_ok=True)
        self._redirect = None


def _browser(environ: Mapping[str, str]) -> list[str]:
    """Return the command that opens a file in a browser; empty if the user does not sit at this machine."""
    if environ.get("SSH_CONNECTION"):
        return []
    # BROWSER is a list with colons. The path is always the last argument, so the placeholder is not needed.
    named = [word for word in environ.get("BROWSER", "").partition(":")[0].split() if "%s" not in word]
    if sys.platform == "darwin":
        return named or ["open"]
    return named or (["xdg-open"] if environ.get("DISPLAY") or environ.get("WAYLAND_DISPLAY") else [])


def _write_redirect(link: str, directory: str | None) -> Path:
    """Write a file that only this user can read; OSError if the file system cannot keep it private."""
    descriptor, name = tempfile.mkstemp(prefix="caserver-ui-", suffix=".html", dir=directory)
    with os.fdopen(descriptor, "w") as file:
        if os.fstat(descriptor).st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            Path(name).unlink()
            raise OSError(f"other users could read the link in {name}")
        file.write(_REDIRECT.format(link=link))
    return Path(name)


def _ssh_command(port: int, environ: Mapping[str, str]) -> str:
    """Return the command that forwards the port. It fails if the port is taken, because that listener would get the link."""
    reached_at = environ.get("SSH_CONNECTION", "").split()[2:3]
    user = environ.get("SUDO_USER") or environ.get("USER")
    machine = (f"{user}@" if user else "") + (reached_at[0] if reached_at else socket.gethostname())
    return f"ssh -N -o ExitOnForwardFailure=yes -L {ADDRESS}:{port}:{ADDRESS}:{port} {shlex.quote(machine)}"
