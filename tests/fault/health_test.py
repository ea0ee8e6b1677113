"""One thing breaks at a time. Commands, page and metric give one severity, and the printed remedy ends the finding."""

import json
import re
import shutil
import signal

import pytest

from tests.testkit.builders import jwts
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.processes.cluster import wait_for
from tests.testkit.programs.browser import CHROMIUM
from tests.testkit.programs.vault_cluster import needs_haproxy
from tests.testkit.trials.health_site import POLICY, health_site

pytestmark = [
    pytest.mark.story,
    pytest.mark.slow,
    pytest.mark.program,
    pytest.mark.skipif(CHROMIUM is None, reason="needs Debian's package chromium"),
    needs_haproxy,
]


@pytest.fixture(scope="module")
def running_site(openbao, tmp_path_factory):
    with health_site(tmp_path_factory.mktemp("health"), openbao) as site:
        site.require_failures()
        yield site


@pytest.fixture
def site_at_work(running_site):
    """Each test ends with its remedy, after which no signal may show a failure."""
    yield running_site
    running_site.require_failures()
    assert running_site.signs()


@pytest.fixture
def site(site_at_work):
    site_at_work.wait_until_quiet()
    return site_at_work


def test_a_host_that_cannot_reload(site):
    site.reload_fails.touch()
    site.type("caserver services renew web")

    assert re.search(r"web on host web-1: .* -> .*command", site.require_failures("HolderFails"))

    site.reload_fails.unlink()


def test_a_policy_that_does_not_allow_signing(site):
    broken = "\n".join(line for line in POLICY.splitlines() if "/sign/" not in line)
    site.write_policy(broken)
    assert not site.signs()

    printed = site.require_failures("SigningFails", "CannotSignAsLeader")

    site.write_policy(broken + "\n" + re.search(r'path "[^}]+}', printed)[0])


def test_a_deleted_role(site):
    vault = site.vault.active()
    for role in vault.ask("LIST", "inter/roles")["keys"]:
        vault.ask("DELETE", f"inter/roles/{role}")
    assert not site.signs()

    printed = site.require_failures("SigningFails")

    site.type(re.search(r"run: (caserver .+)", printed)[1])


def test_a_revoked_token_of_a_follower(site):
    follower = site.servers.followers()[0]
    site.vault.active().ask("POST", "auth/token/revoke", {"token": site.token_file(follower).read_text()})

    printed = site.require_failures("CannotSignAsLeader")

    assert re.findall(r"(\w+) could not sign", printed) == [follower.name]
    assert str(site.token_file(follower)) in printed
    site.write_token(follower)


def test_a_key_set_that_cannot_be_fetched(site):
    with scripted_server() as issuer:
        issuer.answers("down", 503)
        config = jwts.config(JWTValidationPubKeys=None, JWKSURL=f"http://{issuer.address}/keys")
        (site.sealed.admin.home / "method.json").write_text(json.dumps(config))
        site.type("caserver auth-methods create ci -config=@method.json")

        assert "auth method ci " in site.require_failures("KeySetUnavailable")

        issuer.answers(json.dumps({"keys": [jwts.jwk("ec-256", "a")]}))
        site.require_failures()
        site.type("caserver auth-methods delete ci")


def test_a_sealing_key_that_no_longer_opens(site):
    site.sealed.transit.shut_out()

    assert "and reload the server" in site.require_failures("SecretNotOpened")

    site.sealed.transit.admit()
    for node in site.servers:
        node.process.send_signal(signal.SIGHUP)


def test_a_backup_directory_that_cannot_be_written(site):
    directory = site.settings_of(site.servers.followers()[0]) / "backups"
    moved = shutil.move(directory, f"{directory}.moved")
    directory.touch()

    assert str(directory) in site.require_failures("BackupOverdue")

    directory.unlink()
    shutil.move(moved, directory)


def test_a_rotation_within_vault_shows_only_a_warning(site):
    vault = site.vault.active()
    unfinished = "VaultRotationUnfinished", "warning"
    with site.watched() as seen:
        root = {"common_name": "next", "key_type": "ec", "ttl": "87000h"}
        issuer = vault.ask("POST", "root/root/generate/internal", root)["issuer_id"]
        vault.ask("POST", "root/config/issuers", {"default": issuer})
        wait_for("the page to warn", lambda: unfinished in site.of_page() or None)
        site.require_failures()
        assert "VaultRootChanged" in site.servers.leader().get("/v1/status/ready").text

        (printed,) = (check["Remedy"] for check in site.doctor() if check["Code"] == unfinished[0])
        site.type(re.search(r"`(caserver .+?)`", printed)[1])

        assert unfinished[0] not in str(site.doctor())

    assert {code for code, severity in seen if severity == "failure" or code == "VaultRootChanged"} == set()


def test_routine_work_shows_no_failure(site_at_work):
    site = site_at_work  # nobody waits for a quiet cluster before routine work
    with site.watched() as seen:
        site.restart_servers()
        active = site.vault.active()
        standbys = site.vault.standbys()
        for standby in standbys:  # callers within a second share one trial, so a quick failover may go unseen
            standby.pause()
        try:
            active.stop()
            assert not site.signs()
            site.type("caserver services renew web")
            site.agent.reload()  # so that its order meets the outage
            wait_for("a failed trial", lambda: ("SigningFails", "pending") in seen or None)
            wait_for("a failed order", lambda: "HolderFails" in dict(seen.copy()) or None)
        finally:
            for standby in standbys:
                standby.resume()
        site.doctor()
        assert site.signs()
        site.type("caserver config set Provider=consul")
        site.type("caserver rotate")
        site.doctor()

    assert {code for code, severity in seen if severity == "failure"} == set()
    assert {("ServerUnreachable", "pending"), ("SigningFails", "pending"), ("HolderFails", "pending")} <= seen
