"""Build a .deb, an .rpm and an archive for machines like this one. They bring their own Python.

They have caserver of the last commit, without uncommitted changes, and the versions of the present lock files.
The build needs micromamba, which fetches that Python from conda-forge. All downloads must have the hashes in the lock files.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from scripts.packager import notices, release, runtime
from scripts.packager.formats import MAINTAINER, Packer, write_checksums
from scripts.packager.tools import BuildFailed


def parse() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="scripts/package", description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("dist"), help="directory for the packages (default dist)")
    parser.add_argument("--revision", type=int, default=1, help="raise it to build a version again (default 1)")
    parser.add_argument("--maintainer", default=MAINTAINER, help="who answers for these packages: 'NAME <ADDRESS>'")
    parser.add_argument("--lock", action="store_true", help="only lock the newest Python and its libraries")
    options = parser.parse_args()
    if options.revision < 1:
        parser.error(f"--revision must be 1 or more, not {options.revision}")
    if not re.fullmatch(r"[^\s<>,%][^\n<>,%]* <[^\s<>@%]+@[^\s<>@%]+>", options.maintainer):
        parser.error(f"--maintainer must have the form 'NAME <ADDRESS>', without , and %, not {options.maintainer!r}")
    return options


def build(out: Path, revision: int, maintainer: str, scratch: Path) -> list[Path]:
    """Build all files; they replace those in ``out`` only when all are there."""
    out.mkdir(parents=True, exist_ok=True)
    print(f"==> installing Python {runtime.PYTHON}, caserver of the last commit, and its dependencies", file=sys.stderr)
    version = release.build(scratch / "release", runtime.install(scratch / "python"), scratch)
    print("==> packing", file=sys.stderr)
    packer = Packer(scratch / "release", version, revision, out=scratch, scratch=scratch, maintainer=maintainer)
    with ThreadPoolExecutor() as pool:
        files = [each.result() for each in list(map(pool.submit, (packer.deb, packer.rpm, packer.archive)))]
    files.append(Path(shutil.copy(packer.release / notices.BUNDLED, scratch)))
    return [Path(shutil.move(each, out / each.name)) for each in (*files, write_checksums(files))]


def main() -> None:
    """Build or lock, and print the names of the written files."""
    options = parse()
    os.umask(0o022)  # the modes become part of the packages
    try:
        with tempfile.TemporaryDirectory(prefix="caserver-package-") as scratch:
            if options.lock:
                runtime.lock(Path(scratch))
            files = (
                [runtime.LOCK]
                if options.lock
                else build(options.out, options.revision, options.maintainer, Path(scratch))
            )
    except (BuildFailed, OSError) as exc:
        raise SystemExit(f"scripts/package: {exc}") from exc
    print("\n".join(map(str, files)))


if __name__ == "__main__":
    main()
