"""A fresh token of each real module, with the interface of ``softhsm.Token``.

    @pytest.mark.parametrize("kind", tokens.KINDS)
    def test_something(kind, tmp_path):
        with tokens.started(kind, tmp_path / "hsm") as hsm:
            hsm.attach(cluster)  # or, in this process: hsm.access("n1").processes()

The kernel ends the daemons of a token if the thread that started them dies.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from shlex import join

import pytest

from tests.testkit.processes.cluster import wait_for
from tests.testkit.programs import softhsm
from tests.testkit.programs.softhsm import LABEL, PIN, SO_PIN, SoftHSM, Token

KINDS = ("softhsm", "tpm2", "opencryptoki")
_PACKAGES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "caserver/opencryptoki"
_PATH = f"{os.environ['PATH']}:/usr/sbin"


@contextmanager
def started(kind: str, directory: Path) -> Iterator[Token]:
    """Yield an empty token, or skip the test if its programs are missing."""
    softhsm.require()
    with ExitStack() as stack:
        yield (
            SoftHSM(directory)
            if kind == "softhsm"
            else {"tpm2": Tpm, "opencryptoki": OpenCryptoki}[kind](directory, stack)
        )


class _WithDaemons(Token):
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        super().__init__(directory)
        self._stack = stack

    def _start(self, *command, is_ready):
        log = self.directory / f"{command[0]}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *map(str, command)],
                env={**self.environ, "PATH": _PATH},
                stdout=output,
                stderr=output,
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        wait_for(f"the start of {command[0]}", lambda: process.poll() is not None or is_ready(process) or None)
        assert process.poll() is None, log.read_text()
        return process

    def _initialize(self, so_pin):
        tool = ("pkcs11-tool", "--module", self.module)
        self.run(*tool, "--slot-index", "0", "--init-token", "--label", LABEL, "--so-pin", so_pin)
        self.run(*tool, "--token-label", LABEL, "--login", "--so-pin", so_pin, "--init-pin", "--new-pin", PIN)


class Tpm(_WithDaemons):
    """tpm2-pkcs11 on swtpm. tpm2-abrmd shares the TPM between processes, as the kernel does for a real one."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        found = [next(Path("/usr/lib").glob(f"*/{name}"), None) for name in _TPM_LIBRARIES]
        if not (all(found) and all(shutil.which(name, path=_PATH) for name in ("swtpm", "tpm2-abrmd", "dbus-daemon"))):
            pytest.skip("needs swtpm, tpm2-abrmd and tpm2-pkcs11; `scripts/test all` installs them")
        super().__init__(directory, stack)
        self.module = found[0]
        sockets = Path(stack.enter_context(tempfile.TemporaryDirectory()))  # the path of a socket must be short
        tpm, bus = sockets / "tpm", sockets / "bus"
        self.environ = {
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path={bus}",
            "TPM2_PKCS11_TCTI": "tabrmd:bus_type=session",
            "TPM2_PKCS11_STORE": str(self.tokens),
        }
        self._start(
            *("swtpm", "socket", "--tpm2", "--tpmstate", f"dir={self.directory}"),
            *("--server", f"type=unixio,path={tpm}", "--ctrl", f"type=unixio,path={tpm}.ctrl"),
            *("--flags", "not-need-init,startup-clear"),
            is_ready=lambda _: tpm.exists() and tpm.with_suffix(".ctrl").exists(),
        )
        self._start("dbus-daemon", "--session", f"--address=unix:path={bus}", is_ready=lambda _: bus.exists())
        self._start(
            *("tpm2-abrmd", "--session", "--allow-root", "--max-connections=100", f"--tcti=swtpm:path={tpm}"),
            is_ready=lambda _: self._has_slot(),
        )
        self._initialize(SO_PIN)

    def _has_slot(self):
        try:
            return "Slot" in self.run("pkcs11-tool", "--module", self.module, "--list-slots")
        except subprocess.CalledProcessError:
            return False


_TPM_LIBRARIES = ("libtpm2_pkcs11.so.1", "libtss2-tcti-swtpm.so.0", "libtss2-tcti-tabrmd.so.0")


class OpenCryptoki(_WithDaemons):
    """The software token of openCryptoki. It locks after three wrong PINs.

    Its paths are fixed, and it needs the C library of Debian 13. So its daemon has namespaces of its own, and each process
    that loads the module moves there and starts anew with that library.
    """

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        loader = next(_PACKAGES.glob("usr/lib/*/ld-linux*"), None)
        if loader is None:
            pytest.skip("needs openCryptoki; scripts/opencryptoki downloads it")
        unshare = ("unshare", "--map-root-user", "--mount", "--ipc")
        if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
            pytest.skip("openCryptoki needs user namespaces")
        super().__init__(directory, stack)
        self.module = loader.with_name("libopencryptoki.so.0")
        load, here = (str(loader), "--library-path", str(loader.parent)), Path(__file__).parent
        script, preload = self.directory / "enter", self.directory / "enter.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", preload, here / "opencryptoki_enter.c"], check=True)
        daemon = self._start(
            *(*unshare, "sh", here / "opencryptoki_start.sh", self.directory, _PACKAGES, *load),
            is_ready=lambda _: (self.directory / "ready").exists(),
        )
        enter = (
            shutil.which("nsenter"),
            f"--target={daemon.pid}",
            "--user",
            "--mount",
            "--ipc",
            "--preserve-credentials",
        )
        script.write_text(f'#!/bin/sh\nexec {join((*enter, *load))} "$@"\n')
        script.chmod(0o755)
        self.environ = {"LD_PRELOAD": str(preload), "ENTER": str(script)}
        self._initialize("87654321")  # the PIN of its security officer, from the factory
