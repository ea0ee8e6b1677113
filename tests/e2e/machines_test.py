"""Five machines from one image join with JWTs of a real OpenBao, at three servers whose secret OpenBao has sealed.

The machine ``web`` runs nginx. Four machines of the service ``shop`` call it, and one of them is stolen.
"""

import json
import shutil
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest

from tests.testkit.judges.leaks import ANY_KEY, files_in, leaks
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.sealed import sealed_site
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.examples import Machine, application, run_nginx
from tests.testkit.programs.identity_tokens import platform_of
from tests.testkit.traffic.callers import Callers, shake, wait_until_accepted

pytestmark = [pytest.mark.story, pytest.mark.slow, pytest.mark.program]

# The same for all machines. A machine here is a folder and a source address, which comes from its environment.
GET_JWT = '#!/bin/sh\nexec curl -fsS --noproxy "*" --interface "$MACHINE_ADDRESS" {url}\n'


class Instance:
    """One machine that has started from the image."""

    def __init__(self, stack, image, platform, number, service):
        self.address, self.service = f"127.0.1.{number}", service
        self.name = f"bao-{platform.launch(self.address, service)}"
        self.host = stack.enter_context(Machine(["unused"], {"8080": str(stack.enter_context(application()))}))
        self.disk, self.files = shutil.copytree(image, self.host.directory / "disk"), self.host.files(service)
        self.flags = [
            f"-join-file={self.disk}/machine.join",
            f"-jwt-command={self.disk}/get-jwt",
            f"-state-dir={self.disk}/state",
        ]
        self.flags += ["-ephemeral", f"-service={service}", f"-out={self.files}"]
        if service == "web":
            self.flags += [
                f"-exec={self.host.directory}/bin/systemctl reload nginx",
                f"-check=127.0.0.1:{self.host.port(8443)}",
            ]
        environ = {"MACHINE_ADDRESS": self.address}
        self.agent = stack.enter_context(WorkloadAgent(self.host.directory, *self.flags, environ=environ))


def has_same_roots(one, other):
    """The roots need no token, so even the agent of a barred machine drops the withdrawn ones."""
    return (one.files / "roots.pem").read_text() == (other.files / "roots.pem").read_text()


def curl(web, files, roots):
    """Return what nginx answers to a client."""
    port = web.host.port(8443)
    command = [
        "curl",
        "-sS",
        "--noproxy",
        "*",
        f"https://web.mesh.internal:{port}/whoami",
        "--connect-to",
        "::127.0.0.1:",
    ]
    done = subprocess.run(
        [*command, "--cacert", roots, "--cert", files / "combined.pem"], capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


def test_five_machines_join_without_a_secret_and_a_revoked_one_stays_out_while_the_others_keep_their_traffic(
    openbao, tmp_path
):
    if not (shutil.which("nginx") and shutil.which("curl")):
        pytest.skip("needs the Debian packages nginx and curl")
    with ExitStack() as stack:
        site = stack.enter_context(sealed_site(tmp_path / "site", openbao, options="-domain=mesh.internal"))
        platform, admin = stack.enter_context(platform_of(openbao)), site.admin

        def states():
            return {
                each.split()[0]: each.split()[3]
                for each in admin.type("caserver hosts -all").splitlines()
                if each.startswith("bao-")
            }

        (admin.home / "bao.json").write_text(json.dumps(platform.config))
        admin.type("caserver auth-methods create bao -config=@bao.json")
        assert "no machine can join yet" in admin.type("caserver invite -method=bao")
        admin.type("caserver binding-rules create -method=bao -bind-name='${value.service}'")
        admin.type("mkdir image", "caserver invite -method=bao > image/machine.join")
        (admin.home / "image/get-jwt").write_text(GET_JWT.format(url=platform.url))
        (admin.home / "image/get-jwt").chmod(0o755)
        admin.type("caserver backup before.snap")
        assert "with -prepare" in admin.type("caserver secret change -dir=cluster a b c", fails=True)

        services = ("web", "shop", "shop", "shop", "shop")
        web, stolen, *honest = (
            Instance(stack, admin.home / "image", platform, *each) for each in enumerate(services, 1)
        )
        assert (
            leaks(files_in(admin.home / "image"), *site.secrets(), site.token, *platform.tokens.values(), ANY_KEY) == []
        )
        shutil.copy(web.host.example("nginx/server.conf"), web.host.directory / "conf.d")
        run_nginx(web.host)
        calls = {each.name: partial(shake, web.host.port(8443), each.files) for each in honest}
        for each in calls.values():
            wait_until_accepted(each)
        assert states().keys() == {each.name for each in (web, stolen, *honest)}
        loot, roots = shutil.copytree((stolen.files / "current").resolve(), tmp_path / "loot"), web.files / "roots.pem"
        assert curl(web, loot, roots).strip() == "CN=shop.mesh.internal"

        leaving = honest.pop()
        del calls[leaving.name]
        assert leaving.agent.stop() == 0
        assert states()[leaving.name] == "offline"
        with Callers(calls, pause=0.05) as traffic:
            site.servers.kill(lost := site.servers.leader())
            site.servers.start(lost)
            said = admin.type(f"caserver revoke -host={stolen.name} -settle=1s")
            assert [f"Revoked: host {stolen.name}." in said, leaving.name in said] == [True, True], said
            admin.type("caserver restore before.snap")  # from before all joins

            def tries_again():
                stolen.agent.reload()
                return ("an operator has barred" in stolen.agent.log and has_same_roots(stolen, web)) or None

            wait_for("the refusal of the thief", tries_again, poll=0.5)
            (admin.home / "jwt").write_text(platform.jwt(stolen.address))
            assert "has barred" in admin.type(
                "caserver login -method=bao -bearer-token-file=jwt -token-sink-file=t", fails=True
            )
            assert ["400" in curl(web, each, roots) for each in (loot, stolen.files)] == [True, True]
            assert [curl(web, each.files, roots).strip() for each in honest] == ["CN=shop.mesh.internal"] * 2
            assert states().keys() == {each.name for each in (web, leaving, *honest)}

            admin.type(f"caserver readmit {stolen.name}")
            stolen.agent.reload()
            leaving.agent.start()
            for each in (stolen, leaving):
                wait_for(
                    f"the return of {each.name}",
                    lambda each=each: "CN=shop" in curl(web, each.files, roots) or None,
                    poll=0.5,
                )
            assert "400" in curl(web, loot, roots)

        assert (traffic.errors, min(traffic.counts().values()) > 20) == ({name: [] for name in calls}, True)
        assert leaks(site.stored(), *site.secrets(), ANY_KEY) == []
