"""The build of the packages collects the notices of all bundled software, and fails without one."""

import json

import pytest

from scripts.packager import notices
from scripts.packager.tools import BuildFailed

INFO = "demo-1.0.dist-info"
OWN = {f"{INFO}/licenses/LICENSE": "Copyright Demo"}
LIBRARY = {"demo.libs/libyaml-0-1a2b3c4d.so.2.0.9": "code"}


def bill(**component):
    return {f"{INFO}/sboms/bill.json": json.dumps({"components": [{"name": "crate", "version": "2", **component}]})}


def written(directory, files, *others):
    """Return the notices of a release with one wheel."""
    files = {f"{INFO}/METADATA": "Name: demo\nVersion: 1.0\nLicense-Expression: MIT\n", **files}
    for name, text in {**files, f"{INFO}/RECORD": "".join(f"{each},,\n" for each in files)}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    notices.write(directory, (*others, *notices.of_wheels(directory)))
    return (directory / notices.NOTICES).read_text()


def test_each_part_of_a_wheel_gets_its_notice(tmp_path):
    files = OWN | LIBRARY | bill(author="Crate authors", licenses=[{"license": {"id": "ISC"}}])
    files |= {f"{INFO}/licenses/libyaml/COPYING": "Copyright YAML", "demo/a.so": "\0OpenSSL 4.0.3 1 Jan 2026\0"}
    openssl = notices.Component("openssl", "3.6.5", "Apache-2.0", "conda-forge", (("LICENSE", "Terms of OpenSSL"),))

    head, *parts = written(tmp_path, files, openssl).split("=" * 79)

    assert head.startswith("caserver itself has no licence")
    sections = {" ".join(each.split()[:2]): each for each in parts}
    assert "Copyright Demo" in sections["demo 1.0"]
    assert "Licence: ISC\nAuthors: Crate authors" in sections["crate 2"]
    assert "Copyright YAML" in sections["libyaml-0-1a2b3c4d.so.2.0.9 unknown"]
    assert "Terms of OpenSSL" in sections["openssl 4.0.3"]


@pytest.mark.parametrize(
    ("files", "lacking"),
    [
        ({"demo/license.py": "code"}, "demo 1.0"),
        ({f"{INFO}/LICENSE": "\n"}, "demo 1.0"),
        (OWN | LIBRARY, "libyaml-0-1a2b3c4d.so.2.0.9"),
        (OWN | bill(), "crate 2"),
    ],
)
def test_the_build_fails_if_a_wheel_or_a_library_in_it_has_no_notice(tmp_path, files, lacking):
    with pytest.raises(BuildFailed, match=f"no licence notice was found for {lacking}"):
        written(tmp_path, files)


def test_the_build_fails_if_a_library_of_python_has_no_notice(tmp_path):
    with pytest.raises(BuildFailed, match=r"for libzlib 1\.3 \(conda-forge\);"):
        written(tmp_path, OWN, notices.Component("libzlib", "1.3", "Zlib", "conda-forge"))
