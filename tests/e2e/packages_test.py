"""The packages of ``scripts/package``, built without compression, on hosts with systemd."""

import gzip
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from scripts.packager import elf, notices, release, runtime
from scripts.packager.formats import Packer
from scripts.packager.tools import BuildFailed
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.manual import section
from tests.testkit.processes import hosts
from tests.testkit.processes.cluster import ROOT, wait_for

pytestmark = pytest.mark.story

PAGE = (
    f"lib/python{runtime.PYTHON}/site-packages/caserver/server/ui/index.html"  # a server reads it at the first request
)
NEWER = "<!-- newer -->"
# How to install a file, and how to remove it. The rpm of Debian does not know the libraries of the system.
WAYS = {
    "deb": ("apt-get install -y --reinstall --allow-downgrades ./{}", "apt-get purge -y caserver"),
    "archive": ("mkdir -p /usr/local/lib; (umask 077; tar -C /usr/local -xf {})", None),
    "rpm": ("rpm --upgrade --nodeps --force {}", "rpm --erase caserver"),
}
if Path("/") != hosts.TREE:
    del WAYS["rpm"]  # a bare Debian has none
# Each installation of the whole release takes seconds, so only scripts/package-trial takes all ways with it.
WHOLE = list(WAYS) if "TEST_PACKAGE" in os.environ else ["deb"]
ROOTS = "caserver connect ca roots -format=pem"
PIDS = "systemctl show -p MainPID caserver caserver-workload"
STORED = "cat /etc/caserver/cluster_secret /var/lib/caserver-workload/host.key /var/lib/caserver/node.json"
IMPORT_ALL = """
import importlib, pkgutil, caserver
for each in pkgutil.walk_packages(caserver.__path__, "caserver."):
    if each.name != "caserver.__main__":
        importlib.import_module(each.name)
"""
FIND_MISSING = """
import ast, importlib, pathlib, sys
modules = "os socket signal fcntl errno select resource time ssl mmap termios".split()
for file in pathlib.Path(sys.argv[1]).rglob("*.py"):
    tree = ast.parse("" if file.name == "memory_file.py" else file.read_text())  # that one asks first
    imported = {one.name for each in ast.walk(tree) if isinstance(each, ast.Import) for one in each.names} & set(modules)
    for each in ast.walk(tree):
        if isinstance(each, ast.Attribute) and getattr(each.value, "id", "") in imported:
            if not hasattr(importlib.import_module(each.value.id), each.attr):
                print(file, each.value.id, each.attr)
"""


def require(*programs):
    if missing := [name for name in programs if not shutil.which(name)]:
        pytest.skip(f"scripts/package needs {', '.join(missing)}")


@pytest.fixture(scope="module", autouse=True)
def umask_of_the_script():
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """The directory of a release. The Python that has built it is gone."""
    require("micromamba", "readelf", "dpkg-deb", "rpmbuild")
    top = tmp_path_factory.mktemp("packages")
    with pytest.MonkeyPatch.context() as environ:
        environ.delenv("SSL_CERT_FILE")  # the downloads need the public roots
        release.build(top / "release", runtime.install(top / "build/python"), top / "build")
    shutil.rmtree(top / "build")
    yield top / "release"
    shutil.rmtree(top)


def pack(built, way, revision, directory):
    """Return a package. Revision 2 has another page."""
    scratch, source = directory / "scratch", built
    scratch.mkdir()
    if revision == 2:
        source = shutil.copytree(built, scratch / "newer", copy_function=os.link)
        (source / PAGE).unlink()
        (source / PAGE).write_text(NEWER)
    file = getattr(Packer(source, "0.3.0", revision, directory, scratch, compress=False), way)()
    shutil.rmtree(scratch)
    return file


@pytest.fixture(scope="module")
def launcher(built):
    """The program of an archive that was unpacked anywhere, through a link."""
    prefix = built.with_name("my prefix")
    prefix.mkdir()
    subprocess.run(["tar", "-C", prefix, "-xf", pack(built, "archive", 1, prefix)], check=True)
    (link := built.with_name("link")).symlink_to(prefix / "bin/caserver")
    return link


@pytest.fixture
def small(tmp_path):
    """A release in which ``tail`` stands in for Python: it prints the launcher, and with -f it goes on running."""
    require("dpkg-deb", "rpmbuild")
    for name in ("bin/caserver-python", PAGE, notices.BUNDLED, notices.NOTICES):
        (tmp_path / "release" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "release" / name).write_text("older")
    shutil.copy(hosts.TREE / "usr/bin/tail", tmp_path / "release/bin/caserver-python")
    return tmp_path / "release"


@pytest.fixture
def host(tmp_path):
    if (reason := hosts.unavailable()) is not None:
        pytest.skip(reason)
    with hosts.booted(tmp_path / "hosts", ["ca1"]) as site:
        yield site["ca1"]


def deliver(directory, way, host, scratch):
    """Put two revisions of a release on a host, and return the commands that install them."""
    files = [Path(shutil.move(pack(directory, way, revision, scratch), host.path("/root"))) for revision in (1, 2)]
    return [WAYS[way][0].format(each.name) for each in files]


@pytest.mark.parametrize("way", WAYS)
def test_a_release_stays_as_long_as_a_process_runs_from_it(way, small, host, tmp_path):
    first, second = deliver(small, way, host, tmp_path)

    def start():
        pid = host.run("setpriv --reuid=1 caserver -f > /dev/null 2>&1 & echo $!").strip()
        return pid, wait_for(
            "the start", lambda: re.match("(.*)/bin/caserver-python", host.run(f"readlink /proc/{pid}/exe"))
        )[1]

    host.run(first)
    pid, older = start()
    host.run(f"{second}; setpriv --bounding-set=-sys_ptrace bash -c '{second}'")  # as in a container
    other, newer = start()

    assert [host.run(f"cat {each}/{PAGE}") for each in (older, newer)] == ["older", NEWER]
    if remove := WAYS[way][1]:
        host.run(f"for pid in {pid} {other}; do kill $pid; tail --pid=$pid -s 0.05 -f /dev/null; done; {second}")
        # A process may be about to start from the release that was current.
        assert set(host.run("ls -d /usr/lib/caserver/release.*").split()) == {newer, start()[1]}
        if way == "deb":
            host.run("dpkg --unpack caserver_*-1_*.deb")  # an interrupted upgrade
        assert host.run(f"{remove} > /dev/null 2>&1; find /usr/bin /usr/lib -maxdepth 1 -name 'caserver*'") == ""


@pytest.mark.parametrize(
    ("way", "lister"),
    [
        ("deb", ("dpkg-deb", "--contents")),
        ("archive", ("tar", "-tvf")),
        ("rpm", ("rpm", "--query", "-lv", "--package")),
    ],
)
def test_all_files_belong_to_root_whoever_has_built_them(way, lister, small, tmp_path):
    groups = os.getegid()
    os.setegid(groups or 1)
    try:
        file = pack(small, way, 1, tmp_path)
    finally:
        os.setegid(groups)

    rows = subprocess.run([*lister, file], capture_output=True, text=True, check=True).stdout.splitlines()

    assert len(rows) > 5
    assert [row for row in rows if not re.match(r"([d-]rw.r-.r-.|lrwxrwxrwx) +(\d+ )?root[/ ]+root ", row)] == []


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_the_deb_has_copyright_changelog_and_a_maintainer(small, tmp_path):
    apache = Path("/usr/share/common-licenses/Apache-2.0")
    if not apache.exists():
        pytest.skip("needs the licence texts of Debian")
    (small / notices.NOTICES).write_text(f"Copyright one\n{apache.read_text()}Copyright two\n")
    file, documents = pack(small, "deb", 1, tmp_path), tmp_path / "files/usr/share/doc/caserver"
    output("dpkg-deb", "--extract", file, tmp_path / "files")

    maintainer = output("dpkg-deb", "--field", file, "Maintainer").strip()
    assert re.fullmatch(r"[\w ]+ <\w+@caserver\.invalid>", maintainer)
    changelog = gzip.decompress((documents / "changelog.Debian.gz").read_bytes()).decode()
    assert re.fullmatch(rf"caserver \(0\.3\.0-1\) .+\n\n  \* .+\n\n -- {maintainer}  \w+, .+ \+0000\n", changelog)
    text = (documents / "copyright").read_text()
    assert re.fullmatch(rf"(?s)Copyright one\s+[^\n]+{apache}\.\s+APPENDIX.+Copyright two\n", text)
    output("sh", "-n", tmp_path / "files/usr/bin/caserver")


def test_the_rpm_marks_its_notices_and_has_a_changelog(small, tmp_path):
    query = ("rpm", "--query", "--package", pack(small, "rpm", 1, tmp_path))

    assert output(*query, "--licensefiles") == "/usr/share/licenses/caserver/NOTICES.txt\n"
    assert "@caserver.invalid> - 0.3.0-1\n- Release 0.3.0." in output(*query, "--changelog")


def test_no_uncommitted_file_gets_into_a_package(tmp_path):
    clone = tmp_path / "clone"
    for name in ("pyproject.toml", "README.md", "caserver/a.py", "configs/root.hcl", "deploy/unit"):
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text("example")
    commit = "git init -q && git add . && git -c user.name=test -c user.email=test@localhost commit -qm first"
    subprocess.run(["sh", "-c", commit], cwd=clone, check=True)
    for name in ("configs/root.hcl", "configs/root.key"):
        (clone / name).write_text("secret")

    source = release.export(clone, tmp_path / "source")

    assert [(each.name, each.read_text()) for each in source.glob("configs/*")] == [("root.hcl", "example")]


def test_a_package_signs_in_an_hsm_from_within_the_sandbox_of_its_unit(built, host, tmp_path):
    if not (hosts.TREE / "usr/bin/softhsm2-util").exists():
        pytest.skip("needs the Debian package softhsm2")
    shutil.move(file := pack(built, "deb", 1, tmp_path), host.path("/root"))
    host.run(f"apt-get install -y ./{file.name}; caserver init -out=cluster ca1={host.address}")
    host.run("caserver install cluster/ca1; . cluster/admin.env")
    (settings,) = re.findall(r"(?s)```hcl\n(.+?) *```", section("guides/hsm.md#move-to-the-hsm"))
    host.path("/etc/caserver/conf.d/hsm.hcl").write_text(settings)
    host.run(
        "install -d -m 2770 -g softhsm /var/lib/softhsm /var/lib/softhsm/tokens; "
        "setpriv --reuid=caserver --groups=softhsm softhsm2-util --init-token --free --label mesh --pin 4711 --so-pin 4712; "
        "echo 4711 | install -o caserver -m 0400 /dev/stdin /etc/caserver/pin; "
        "caserver install /etc/caserver; systemctl restart caserver"
    )
    wait_for("a root", lambda: "-----BEGIN" in host.attempt(ROOTS).stdout or None)

    host.run(
        "caserver connect ca update Provider=pkcs11; caserver connect ca leaf -cert-out=web.crt -key-out=web.key web"
    )

    assert host.run(f"{ROOTS} > roots.pem; openssl verify -CAfile roots.pem -untrusted web.crt web.crt").endswith(
        "OK\n"
    )
    assert '"pkcs11"' in host.run("caserver connect ca get-config")


@pytest.mark.parametrize("way", WHOLE)
def test_a_package_is_installed_upgraded_under_running_processes_and_removed(way, built, host, tmp_path):
    (first, second), remove = deliver(built, way, host, tmp_path), WAYS[way][1]
    page = f"curl -fsS --cacert $CONSUL_CACERT https://{host.address}:8501/ui/"

    host.run(
        f"{first}; caserver init -out=cluster ca1={host.address}; caserver install cluster/ca1; . cluster/admin.env"
    )
    roots = wait_for("a root", lambda: re.search("(?s)-----BEGIN.*", host.attempt(ROOTS).stdout))[0]
    host.run("caserver acl join-token create -service=web -out=web.join")
    install = "caserver install -join-file=web.join -service=web -out=/run/caserver/web -format=json 2>/dev/null"
    assert [json.loads(host.run(install))["Changed"] for _ in range(2)] == [True, False]
    pids, stored = host.run(PIDS), host.run(STORED)

    host.run(second)
    assert "<html" in host.run(page)
    assert host.run(PIDS) == pids
    host.run("systemctl restart caserver caserver-workload")
    assert host.run(page) == NEWER
    host.run("rm -f /usr/bin/kill; systemctl reload caserver caserver-workload")  # a minimal system has none
    wait_for("the reload", lambda: "settings reloaded" in host.run("journalctl -u caserver") or None)

    if remove:
        host.run(remove)
        assert host.run(PIDS).split() == ["MainPID=0"] * 2
        assert host.attempt("systemctl is-enabled caserver caserver-workload").returncode
        host.run(f"{first}; systemctl enable --now caserver caserver-workload")
    else:
        host.run("caserver uninstall server workload")
        assert host.run(PIDS).split() == ["MainPID=0"] * 2
        host.run("caserver install /etc/caserver; caserver install -service=web -out=/run/caserver/web")
    assert host.run(STORED) == stored
    wait_for("the same root", lambda: host.attempt(ROOTS).stdout == roots or None)

    erased = json.loads(host.run("caserver uninstall -erase -format=json server workload 2>/dev/null"))
    assert (erased["Changed"], erased["Kept"]) == (True, [])
    assert (
        host.run("find /etc /run /var/lib /var/log -name '*caserver*' ! -path '*/dpkg/*'; " + PIDS).split()
        == ["MainPID=0"] * 2
    )


def test_every_module_finds_its_imports_and_none_is_written(built):
    before = set(built.rglob("*"))

    subprocess.run([built / "bin/caserver-python", "-c", IMPORT_ALL], check=True)

    assert set(built.rglob("*")) == before


def test_the_bundled_python_has_every_system_call_and_constant_that_the_code_names(built):
    """It was built with the headers of an old system."""
    assert output(built / "bin/caserver-python", "-c", FIND_MISSING, ROOT / "caserver") == ""


def test_the_program_ignores_the_python_of_its_user(launcher, tmp_path):
    for name in ("json", "caserver", "sitecustomize", "usercustomize"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a foreign module')")
    environ = {
        "PYTHONPATH": str(tmp_path),
        "PYTHONHOME": str(tmp_path),
        "PYTHONUSERBASE": str(tmp_path),
        "PATH": "/none",
    }

    done = subprocess.run([launcher, "help", "commands"], cwd=tmp_path, env=environ, capture_output=True, check=False)

    assert (done.returncode, done.stderr, b"uninstall" in done.stdout) == (0, b"", True)


def test_no_binary_reads_from_the_directory_of_the_build(built):
    """Any user can create that directory on the target, with settings for OpenSSL."""
    assert b'OPENSSLDIR: "/usr/lib/caserver/ssl"' in (built / "lib/libcrypto.so.3").read_bytes()
    assert [each for each in built.rglob("*") if each.is_file() and bytes(built.parent) in each.read_bytes()] == []


def test_the_list_of_bundled_software_is_complete(built):
    rows = [line.split() for line in (built / notices.BUNDLED).read_text().partition("\n\n")[2].splitlines()]
    listed = {(re.sub(r"[-_.]", "-", name.lower()), version) for name, version, *_ in rows}
    from_conda = {name for name, _, source, *_ in rows if source == "conda-forge"}

    assert listed >= set(re.findall(r"^([\w.-]+)==([\w.]+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE))
    assert from_conda >= {"python", "openssl", "libzlib", "libexpat"}
    texts = (built / notices.NOTICES).read_text()
    with_notice = set(re.findall(r"=\n(\S+) \S+ \((?:conda-forge|wheel)\)\nLicence: .+\n\n--- .+\n\n\s*\S", texts))
    assert with_notice == {name for name, _, source, *_ in rows if source != "part"}
    assert {"abseil", "pybind11", "pyo3"} <= {name for name, _, source, *_ in rows if source == "part"}
    assert ["part", "of", "cryptography"] in [row[2:5] for row in rows if row[0] == "openssl"]


def test_the_cas_of_the_system_are_trusted(built, host, tmp_path):
    ca = WebCA(tmp_path)
    pair = ca.issue("localhost")
    for file in (ca.file, pair.cert, pair.key, pack(built, "archive", 1, tmp_path)):
        shutil.copy(file, host.path("/root"))
    settings = f'ports {{ https = 8501 }} cert_file = "/root/{pair.cert.name}" key_file = "/root/{pair.key.name}"'
    host.run(f"tar -C /usr/local -xf *.tar; caserver agent -dev -hcl '{settings}' > log 2>&1 &")
    roots = "caserver connect ca roots -http-addr=https://localhost:8501"

    wait_for("a refusal", lambda: "x509" in host.attempt(roots).stdout or None)
    host.run(f"cat {ca.file.name} >> /etc/ssl/certs/ca-certificates.crt")
    wait_for("the roots", lambda: host.attempt(roots).returncode == 0 or None)
    assert "x509" in host.attempt(f"SSL_CERT_FILE=/dev/null {roots}").stdout


def test_a_python_with_another_hash_is_refused(built, tmp_path, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    (lock := tmp_path / "lock").write_text(
        "".join(f"{each[:-64]}{'0' * 64}\n" for each in runtime.LOCK.read_text().splitlines() if "libzlib=" in each)
    )

    with pytest.raises(BuildFailed, match=r"libzlib=.*not the file"):
        runtime.install(tmp_path / "python", lock)


def test_a_binary_that_an_old_system_cannot_load_is_refused(built, tmp_path):
    shutil.copy(*built.rglob("_ssl.*.so"), tmp_path)
    shutil.copy("/usr/bin/readelf", tmp_path)  # Debian 12 has built it for its own glibc

    with pytest.raises(BuildFailed, match=r"(?s)needs libssl\.so\.3.*readelf needs GLIBC 2\.3\d"):
        elf.check(tmp_path)
