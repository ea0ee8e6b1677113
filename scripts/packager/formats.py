"""Packs a release as a .deb, an .rpm and an archive, with the tools of each format.

To check the conventions of a format, run ``lintian FILE.deb`` or ``rpmlint -r deploy/package/rpmlintrc FILE.rpm``. That
file, and ``lintian-overrides`` beside it, give the reason for each exception.
"""

from __future__ import annotations

import gzip
import hashlib
import platform
import re
import shutil
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path

from scripts.packager.elf import GLIBC
from scripts.packager.notices import BUNDLED, NOTICES
from scripts.packager.tools import FILES, run

MAINTAINER = (
    "caserver maintainers <maintainers@caserver.invalid>"  # the project has no address; RFC 2606 reserves this one
)
# Debian Policy 12.5: a copyright file refers to the system's copy of this licence.
_APACHE = re.compile(
    r"Apache License\s+Version 2\.0, January 2004.*?or\s+additional\s+liability\.(\s+END OF TERMS AND CONDITIONS)?",
    re.DOTALL,
)
_COMMON_APACHE = "The Apache License, Version 2.0: see /usr/share/common-licenses/Apache-2.0."
_DEBIAN_NAMES = {"x86_64": "amd64", "aarch64": "arm64"}
_RELEASES = FILES / "releases.sh"
_SCRIPTS = {
    "postinst": "activate",  # also after a failed removal or upgrade
    "prerm": '[ "$1" != remove ] || remove',
    "postrm": '[ "$1" != remove ] || remove',  # after an interrupted upgrade, dpkg leaves out prerm
}


@dataclass(frozen=True, slots=True)
class Packer:
    """Writes the packages of ``release`` into ``out``. ``revision`` counts the builds of one version."""

    release: Path
    version: str
    revision: int
    out: Path
    scratch: Path
    compress: bool = True
    maintainer: str = MAINTAINER
    date: datetime = field(default_factory=lambda: datetime.now(UTC))

    def deb(self) -> Path:
        """Return the new package for Debian and Ubuntu."""
        staged, architecture = self._stage("deb"), _DEBIAN_NAMES[platform.machine()]
        documents = staged / "usr/share/doc/caserver"
        _write(documents / "copyright", _APACHE.sub(_COMMON_APACHE, (self.release / NOTICES).read_text("utf-8")))
        _write(documents / "changelog.Debian.gz", self._filled("changelog", DATE=format_datetime(self.date)))
        _write(staged / "usr/share/lintian/overrides/caserver", self._filled("lintian-overrides"))
        files = [each for each in sorted(staged.rglob("*")) if each.is_file()]
        sums = "".join(f"{_digest(each, 'md5')}  {each.relative_to(staged)}\n" for each in files)
        size = sum(each.stat().st_size for each in files) // 1024
        control = staged / "DEBIAN"
        control.mkdir()
        (control / "md5sums").write_text(sums)  # for `dpkg --verify`
        _write(control / "control", self._filled("control", ARCHITECTURE=architecture, KIB=str(size)))
        for name, line in _SCRIPTS.items():
            (control / name).write_text(f"#!/bin/sh\n{_RELEASES.read_text()}\n{line}\n")
            (control / name).chmod(0o755)
        file = self.out / f"caserver_{self.version}-{self.revision}_{architecture}.deb"
        method = "xz" if self.compress else "none"  # the dpkg of Debian 11 lacks zstd
        run("dpkg-deb", "--root-owner-group", f"-Z{method}", "--build", staged, file)
        return file

    def rpm(self) -> Path:
        """Return the new package for RHEL, Fedora and SUSE."""
        spec = self.scratch / "caserver.spec"
        scripts, staged = _RELEASES.read_text().replace("%", "%%"), self._stage("rpm")
        _write(spec, self._filled(spec.name, RELEASES=scripts, DATE=f"{self.date:%a %b %d %Y}"))
        _place(self.release / NOTICES, staged / "usr/share/licenses/caserver", 0o644)
        file = self.out / f"caserver-{self.version}-{self.revision}.{platform.machine()}.rpm"
        macros = {
            "_topdir": self.scratch / "rpmbuild",
            "_rpmdir": self.out,
            "_rpmfilename": file.name,
            "_buildhost": "localhost",
            "_binary_payload": "w6.xzdio" if self.compress else "w0.gzdio",
            "staged": staged,
        }
        run("rpmbuild", "-bb", "--quiet", *(f"--define={name} {value}" for name, value in macros.items()), spec)
        return file

    def archive(self) -> Path:
        """Return the new archive, to be unpacked in a prefix such as /usr/local.

        The name of its release depends on the content, and the link to it comes last. So unpacking is a safe upgrade.
        It has no entry for ``bin`` and ``lib``, whose owners and modes must stay.
        """
        files = (each for each in sorted(self.release.rglob("*")) if each.is_file())
        content = "".join(f"{_digest(each)} {each.relative_to(self.release)}\n" for each in files)
        name = f"{self.version}-{self.revision}-{hashlib.sha256(content.encode()).hexdigest()[:12]}"
        staged = self._copy(self.scratch / "archive", name)
        (staged / "lib/caserver/current").symlink_to(name)
        suffix = ".tar.gz" if self.compress else ".tar"
        file = self.out / f"caserver-{self.version}-{self.revision}-linux-{platform.machine()}{suffix}"
        options = ("--create", "--auto-compress", "--sort=name", "--owner=root:0", "--group=root:0")
        members = (
            "--no-recursion",
            "lib/caserver",
            "--recursion",
            f"lib/caserver/{name}",
            "lib/caserver/current",
            "bin/caserver",
        )
        run("tar", *options, f"--file={file}", f"--directory={staged}", *members)
        return file

    def _copy(self, prefix: Path, name: str) -> Path:
        shutil.copytree(self.release, prefix / "lib/caserver" / name)
        _place(FILES / "caserver", prefix / "bin", 0o755)
        return prefix

    def _stage(self, name: str) -> Path:
        """Return a new directory with the files of a package."""
        usr = self._copy(self.scratch / name / "usr", "package")
        _place(self.release / BUNDLED, usr / "share/doc/caserver", 0o644)
        _write(usr / "share/man/man1/caserver.1.gz", self._filled("caserver.1"))
        return usr.parent

    def _filled(self, name: str, **more: str) -> str:
        values = {
            "VERSION": self.version,
            "REVISION": str(self.revision),
            "GLIBC": GLIBC,
            "MAINTAINER": self.maintainer,
            **more,
        }
        return re.sub(r"@([A-Z]+)@", lambda word: values[word[1]], (FILES / name).read_text())


def _place(file: Path, directory: Path, mode: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, directory / file.name).chmod(mode)


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(gzip.compress(text.encode(), mtime=0) if file.suffix == ".gz" else text.encode())


def _digest(file: Path, algorithm: str = "sha256") -> str:
    return hashlib.new(algorithm, file.read_bytes(), usedforsecurity=False).hexdigest()


def write_checksums(files: list[Path]) -> Path:
    """Write SHA256SUMS beside the files, for ``sha256sum --check``."""
    sums = files[0].with_name("SHA256SUMS")
    sums.write_text("".join(f"{_digest(each)}  {each.name}\n" for each in files))
    return sums
