"""Runs the container of a pod template as a real process, as a kubelet would, in namespaces of its own.

Each pod has its own network, host name and mounts. A bridge in a further namespace, the node, connects the pods. So nothing
touches the network or the files of the machine. The program of the image is the code under test.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT, WITHOUT_RICH, dies_with_us, wait_for

ASSIGNED_ID = 1000680000  # as from OpenShift: the user and its fsGroup. The primary group is 0
_ADDRESSES = {4: "10.77.0.{}/24", 6: "fd77::{}/64"}
_NODE = 99
# With ipv6.disable=1, the kernel refuses the whole address family. No setting of a namespace does that.
_WITHOUT_IPV6 = """
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
int socket(int family, int type, int protocol) {
    if (family == AF_INET6) { errno = EAFNOSUPPORT; return -1; }
    return syscall(SYS_socket, family, type, protocol);
}
"""

Files = Mapping[str, str]  # by name


def unavailable() -> str | None:
    """Return why pods cannot run here; None if they can."""
    if "overlay" not in Path("/proc/filesystems").read_text().split() or not Path("/proc/net/if_inet6").exists():
        return "the kernel has no overlay file system or no IPv6"
    if reason := netns.unavailable():
        return reason
    test = ["test", "-x", sys.executable, "-a", "-r", str(ROOT / "caserver/__main__.py")]
    if subprocess.call(["setpriv", f"--reuid={ASSIGNED_ID}", *test]) != 0:
        return "other users cannot read the repository or its Python"
    return None


class Namespaces:
    """The network, host name and mounts of a pod or of the node."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        command = ["unshare", "--net", "--uts", "--mount", "--propagation=private", "sh", "-c", "echo; exec cat"]
        holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline(), "cannot create namespaces"
        self.pid = holder.pid
        self._enter = ["nsenter", f"--target={self.pid}", "--net", "--uts", "--mount", "--"]
        self.run("ip link set lo up")

    def run(self, *lines: str) -> None:
        done = subprocess.run(
            [*self._enter, "sh", "-ec", "\n".join(lines)], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr

    def start(self, command: Sequence[str], log: Path, environ: Mapping[str, str]) -> subprocess.Popen[bytes]:
        with log.open("ab") as file:
            process = subprocess.Popen(
                [*self._enter, *command], stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environ
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def get(self, url: str, token: str = "") -> str | None:
        """Return the text of a successful answer, or None. Like the kubelet, it does not verify HTTPS."""
        command = ["curl", "-q", "--noproxy", "*", "-gkfsm10", "-H", f"X-Consul-Token: {token}", url]
        done = subprocess.run([*self._enter, *command], capture_output=True, text=True, check=False)
        return done.stdout if done.returncode == 0 else None


class Node(Namespaces):
    """``families`` has 4, 6 or both; the first is the primary one. ``sources`` has the files of Secrets and ConfigMaps."""

    def __init__(
        self,
        stack: ExitStack,
        directory: Path,
        sources: Mapping[str, Files],
        families: Sequence[int] = (4,),
        *,
        has_ipv6: bool = True,
    ) -> None:
        super().__init__(stack)
        self.stack, self.directory, self.sources, self.families, self.has_ipv6 = (
            stack,
            directory,
            sources,
            families,
            has_ipv6,
        )
        self.run("ip link add eth0 type bridge", *self.addressing(_NODE))

    def addresses(self, number: int) -> list[str]:
        return [_ADDRESSES[family].format(number + 1).partition("/")[0] for family in self.families]

    def addressing(self, number: int) -> list[str]:
        """Return the commands that give ``eth0`` its addresses."""
        lines = [
            f"ip addr add {_ADDRESSES[each].format(number + 1)} dev eth0 {'nodad' * (each == 6)}"
            for each in self.families
        ]
        if 6 not in self.families:
            lines.append("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6")
        return [*lines, "ip link set eth0 up"]


class Pod(Namespaces):
    """A pod that is ready to start. The servers have the numbers from 0 to 2."""

    def __init__(self, node: Node, template: dict[str, Any], name: str, number: int) -> None:
        super().__init__(node.stack)
        self._node, self._template, self._root = node, template, node.directory / name
        (self.container,) = template["spec"]["containers"]
        self.addresses, self.log = node.addresses(number), node.directory / f"{name}.log"
        context = template["spec"]["securityContext"]
        self._user, self._group = context.get("runAsUser", ASSIGNED_ID), context.get("runAsGroup", 0)
        self._fs_group = context.get("fsGroup", ASSIGNED_ID)
        node.run(
            f"ip link add pod{number} type veth peer name eth0 netns {self.pid}",
            f"ip link set pod{number} master eth0 up",
        )
        self.run(f"hostname {name}", *node.addressing(number), *self._mounts())

    def volume(self, name: str) -> Path:
        return self._root / "volumes" / name

    def _mounts(self) -> list[str]:
        """Create the volumes, and return the commands that mount them into a read-only image."""
        mounts = {each["name"]: each["mountPath"] for each in self.container["volumeMounts"]}
        volumes = {each["name"]: each for each in self._template["spec"]["volumes"]}
        for name, path in mounts.items():
            Path(f"{self._root}{path}").mkdir(parents=True)
            self._fill(self.volume(name), volumes.get(name, {}))
        (self._root / "var/lib").mkdir(parents=True, exist_ok=True)
        names = [f"{self._node.addresses(number)[0]} caserver-{number}.caserver-peers\n" for number in range(3)]
        (self._root / "etc/hosts").write_text("".join(["127.0.0.1 localhost\n", *names]))
        if not self._node.has_ipv6:
            command = ["cc", "-shared", "-fPIC", "-xc", "-", "-o", self._root / "etc/without_ipv6.so"]
            subprocess.run(command, input=_WITHOUT_IPV6, text=True, check=True)
        return [
            f"cd {shlex.quote(str(self._root))}",
            "chmod -R a+rX etc var",
            *(f"mount -t overlay -o lowerdir={each}:/{each} overlay /{each}" for each in ("etc", "var/lib")),
            *(f"mount --bind volumes/{name} {path}" for name, path in mounts.items()),
            *(f"mount -o rbind,ro {each} {each}" for each in ("/tmp", "/var/tmp")),  # noqa: S108
        ]

    def _fill(self, directory: Path, volume: dict[str, Any]) -> None:
        """Create a volume. Its files belong to root and to the fsGroup, and those of an object are links into ``..data``."""
        directory.mkdir(parents=True)
        os.chown(directory, 0, self._fs_group)
        directory.chmod(0o2775)
        if source := volume.get("secret") or volume.get("configMap"):
            files = self._node.sources[source.get("secretName") or source["name"]]
        elif source := volume.get("downwardAPI"):
            annotations = self._template["metadata"]["annotations"]
            files = {each["path"]: annotations[each["fieldRef"]["fieldPath"].split("'")[1]] for each in source["items"]}
        else:
            return
        (version := directory / "..2027_01_01").mkdir()
        version.chmod(0o2755)
        directory.chmod(0o3777)
        (directory / "..data").symlink_to(version.name)
        for name, text in files.items():
            (version / name).write_text(text)
            (version / name).chmod(source.get("defaultMode", 0o644))
            (directory / name).symlink_to(f"..data/{name}")

    def begin(self, program: Mapping[str, str] | None = None) -> None:
        """Start the container. ``program`` has further variables, such as the PYTHONPATH of another release."""
        environ = {"PATH": os.environ["PATH"], "HOME": "/", "PYTHONPATH": str(ROOT), **WITHOUT_RICH, **(program or {})}
        for each in self.container.get("env", ()):
            if "value" in each:
                environ[each["name"]] = each["value"]
                continue
            (source,) = each["valueFrom"].values()
            if source["name"] in self._node.sources or not source.get("optional"):
                environ[each["name"]] = self._node.sources[source["name"]][source["key"]]
        user = f"--reuid={self._user}", f"--regid={self._group}", f"--groups={self._fs_group}", "--no-new-privs"
        preload = [] if self._node.has_ipv6 else ["env", "LD_PRELOAD=/etc/without_ipv6.so"]
        command = dies_with_us([*preload, sys.executable, "-m", "caserver", *self.container["args"]])
        self._process = self.start(["setpriv", *user, *command], self.log, environ)

    def wait_for_probe(self, name: str) -> None:
        """Wait until a probe of the container passes at each address of the pod."""
        probe = self.container[name]["httpGet"]
        (port,) = (each["containerPort"] for each in self.container["ports"] if each["name"] == probe["port"])

        def passes() -> bool | None:
            assert self._process.poll() is None, self.log.read_text()
            hosts = (f"[{each}]" if ":" in each else each for each in self.addresses)
            urls = (f"{probe.get('scheme', 'HTTP').lower()}://{host}:{port}{probe['path']}" for host in hosts)
            return all(self._node.get(url) is not None for url in urls) or None

        try:
            wait_for(f"the {name}", passes, poll=0.3)
        except AssertionError as exc:
            exc.add_note(self.log.read_text()[-3000:])
            raise
