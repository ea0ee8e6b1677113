"""Every command against a real server, from a process that looks like macOS or Windows: it works, or names its system."""

import inspect
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from urllib.request import urlopen
from uuid import uuid4

import pytest

from caserver.cli.frame.verbs import ROW_OF, find
from caserver.commands import ROWS, System
from tests.testkit.builders import jwts
from tests.testkit.processes import other_system
from tests.testkit.processes.cluster import wait_for
from tests.testkit.trials.command_site import command_site

pytestmark = pytest.mark.story

SEAL = "-seal-with=rev -open-with=rev"
# After "!" stands a part of the message of a command that must fail.
EVERYWHERE = """
version; keygen; help; help install; help commands; completion bash; reload; members; info
status; doctor; doctor -cert=web.crt; doctor -tls={service}; doctor -csr=web.csr; forecast; review; cert web; sign web.csr
jwt-issuer enable; jwt-issuer; jwt web -audience=db; jwt-issuer rotate; jwt-issuer disable
roots; roots csr; roots csr -discard; roots install-chain web.crt ! ; roots renew-intermediate ! intermediate
rotate; rotate undo; roots distrust -dry-run; roots withdraw 00:00:00:00 ! 00:00; revoke -all -dry-run
config; config set LeafCertTTL=48h; config plan -config-file=ca.json; config replace -config-file=ca.json
cleanups; cleanups forget nothing ! nothing; holders; holders dismiss nobody ! nobody
invite h1 -service=web; hosts; hosts read h1; hosts update h1 -description=Shop; hosts delete h1
hosts prune -silent-for=720h; services; services set -dns=shop.example shop; services grants; services renew shop
services unset shop; services deny shop; services allow shop
partners add -service=web -profile=file -trust-domain=eu.example -bundle=cluster/https-ca.pem
partners set -service=db eu.example; partners; partners string; partners export; partners remove eu.example
acl bootstrap ! bootstrap; acl enable; acl disable -token=unknown ! 403
policies create web -rules=@monitoring.hcl; policies; policies read web; policies update web -description=Shop
tokens create -accessor={id} -policy-name=web; tokens; tokens read {id}; tokens update {id} -description=Shop
tokens clone {id}; tokens delete {id}; tokens delete-logins; policies delete web; logout -token=unknown ! token
auth-methods create ci -type=jwt -config=@method.json; auth-methods; auth-methods read ci
auth-methods update ci -description=CI; binding-rules create -method=ci -bind-name=web; binding-rules
binding-rules read {id} ! rule; binding-rules update {id} -description=CI ! rule; binding-rules delete {id}
barred add -method=ci vm-1; barred; readmit vm-1; backup inspect first.snap; restore -dry-run first.snap
cluster; cluster limits; cluster https-ca; cluster add ca2 -address=127.0.0.1:1 -token=unknown ! token
cluster remove ca9 ! ca9; cluster transfer-leader ! server; secret; upgrade; upgrade finish
"""
NOT_ON_WINDOWS = f"""
init -out=new {SEAL} ca1=127.0.0.1; init -add -out=new ca2=127.0.0.2; validate new/ca1/agent.hcl; keygen {SEAL}
secret seal -dir=new; secret unseal -dir=new -out=plain; secret import -dir=cluster stopped/cluster_secret
secret change -dir=cluster 127.0.0.1 127.0.0.2 ! one SSH destination for each
backup new.snap; backup new.snap; backup /dev/null; init -restore=new.snap -config-dir=cluster/ca1 -out=again ca1=127.0.0.1
audit verify -config-file=stopped/agent.hcl stopped/audit.log; cluster https-ca -out=ca.pem; invite -service=web -out=join
cert db -cert-out=db.crt -key-out=db.key; cert db -cert-out=db.crt -key-out=db.key; sign web.csr -cert-out=/dev/stderr
login -method=ci -bearer-token-file=jwt -token-sink-file=login
tokens create -policy-name=global-management -out=token; tokens replace -token-file=token
roots -client-cert=web.crt -client-key=web.key; roots -client-cert=web.crt -client-key=db.key ! match
roots -http-addr=unix:///nonexistent/socket ! socket; apply mesh.hcl; export
"""
LAST = "auth-methods delete ci"
RUN_ALL = """
import contextlib, io, json, shlex
from caserver.cli import main

results = []
for command in sys.argv[1:]:
    with io.TextIOWrapper(io.BytesIO()) as text, contextlib.redirect_stdout(text), contextlib.redirect_stderr(text):
        code = main(shlex.split(command))
        text.seek(0)
        results.append((code, text.read()))
print(json.dumps(results))
"""
RUN_ONE = "import caserver.__main__"
LIBRARY = """
import os
from caserver.client import Client, ClientError, ClientSettings, Identity

print(Client(ClientSettings.from_environ(os.environ)).roots().json()["TrustDomain"])
try:
    Identity("web")
except ClientError as exc:
    print(exc)
"""


def steps(text):
    """Return each command with a part of its error; None if it must succeed."""
    parts = [step.partition(" !") for step in re.split("; |\n", text.strip())]
    return [(command, error.strip() if fails else None) for command, fails, error in parts]


class Laptop:
    """A copy of the operator's files, on another system."""

    def __init__(self, site, directory, platform, only_names):
        self.site = site
        self.is_windows = platform == "win32"
        self.directory = shutil.copytree(site.directory, directory, ignore=shutil.ignore_patterns("data", "backups"))
        (self.directory / "ssh").symlink_to(shutil.which("false"))
        self.prelude = f"{inspect.getsource(other_system)}\nimitate({platform!r}, only_names={only_names})\n"

    def start(self, program, *arguments, browser="true"):
        environ = {
            **self.site.environ,
            "PATH": f"{self.directory}:{os.defpath}",
            "HOME": str(self.directory),
            "BROWSER": browser,
        }
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        command = [sys.executable, "-c", self.prelude + program, *arguments]
        return subprocess.Popen(command, cwd=self.directory, env=environ, text=True, **streams)

    def results(self, commands):
        values = {"id": uuid4(), "service": self.site.service}
        output, errors = self.start(RUN_ALL, *(command.format(**values) for command in commands)).communicate()
        assert output, errors
        return json.loads(output)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with command_site(tmp_path_factory.mktemp("site")) as site:
        (site.directory / "ca.json").write_text('{"Provider": "consul", "Config": {"LeafCertTTL": "72h"}}')
        (site.directory / "method.json").write_text(json.dumps(jwts.config()))
        (site.directory / "mesh.hcl").write_text('policy "declared" { rules = "" }')
        yield site


@pytest.fixture(params=["darwin", "darwin-names", "win32"])
def laptop(request, site, tmp_path):
    platform, _, names = request.param.partition("-")
    return Laptop(site, tmp_path / "home", platform, bool(names))


@pytest.mark.quick
def test_each_command_is_tried_on_the_systems_that_its_row_names():
    def tried(text):
        return {ROW_OF[find(shlex.split(command))[0]].name for command, _ in steps(text)}

    everywhere = tried(EVERYWHERE + LAST)

    assert everywhere == {row.name for row in ROWS if row.needs is System.ANY}
    assert {"ui", *tried(NOT_ON_WINDOWS)} - everywhere == {row.name for row in ROWS if row.needs is System.UNIX}


def test_each_command_works_or_names_its_system(laptop):
    (laptop.directory / "jwt").write_text(jwts.sign(jwts.claims_at(time.time())))
    story = [
        *((f"{row.name} -h", None) for row in ROWS),
        *((row.name, f"caserver {row.name} needs Linux.\n") for row in ROWS if row.needs is System.LINUX),
        ("secret seal", "needs Linux"),
        *steps(EVERYWHERE),
        *(
            (command, "needs Linux or macOS" if laptop.is_windows else error)
            for command, error in steps(NOT_ON_WINDOWS)
        ),
        *steps(LAST),
    ]

    results = laptop.results(command for command, _ in story)

    wrong = [
        f"{command}: exit code {code}: {said}"
        for (command, error), (code, said) in zip(story, results, strict=True)
        if code != (error is not None) or (error or "") not in said
    ]
    assert not wrong, "\n".join(wrong)
    assert not list(laptop.directory.glob("*.kept-*"))


def test_a_server_says_one_sentence(laptop):
    assert laptop.start(RUN_ONE, "server", "-dev").communicate() == ("", "caserver server needs Linux.\n")


def test_the_client_of_the_library_works_and_identity_needs_linux(laptop):
    output, errors = laptop.start(LIBRARY).communicate()

    assert output.endswith(".consul\nIdentity needs Linux\n"), errors


def test_ui_serves_its_link_except_on_windows(laptop):
    with laptop.start(RUN_ONE, "ui") as process:
        try:
            link = next((line.strip() for line in process.stdout if "http://" in line), "")
            if not laptop.is_windows:
                assert link, process.stderr.read()
                with urlopen(link) as answer:  # noqa: S310 - on loopback
                    assert b"<html" in answer.read()
        finally:
            process.terminate()
        assert process.stderr.read() == "caserver ui needs Linux or macOS.\n" * laptop.is_windows


@pytest.mark.parametrize(("named", "opener"), [("", "open"), ("firefox", "firefox")])
def test_ui_opens_a_browser_on_macos_without_a_display(site, tmp_path, named, opener):
    laptop = Laptop(site, tmp_path / "home", "darwin", only_names=False)
    for program in ("open", "firefox"):
        (laptop.directory / program).write_text(f"#!/bin/sh\ntouch {program}.ran\n")
        (laptop.directory / program).chmod(0o755)

    with laptop.start(RUN_ONE, "ui", browser=named) as process:
        try:
            assert wait_for("the browser", lambda: next(laptop.directory.glob("*.ran"), None)).stem == opener
        finally:
            process.terminate()


def test_a_python_without_users_counts_as_windows(site, tmp_path):
    laptop = Laptop(site, tmp_path / "home", "win32", only_names=True)

    assert laptop.results(["backup new.snap"]) == [[1, "caserver backup needs Linux or macOS.\n"]]
