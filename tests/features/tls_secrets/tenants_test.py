"""Damage and excess in one namespace stop no other namespace."""

import asyncio
import base64
import json
import ssl
import tracemalloc

import pytest

from tests.sim.mesh.tls_secrets.kubernetes import LEASE, Pod, held_in, key_of, text_in
from tests.sim.mesh.tls_secrets.world import play

pytestmark = pytest.mark.slow

WEB = "shop/web-tls"
DB = "team/db-tls"
SECRETS = {WEB: {"service": "web", "check": "web:443"}, DB: {"service": "db", "check": "db:443"}}
PODS = Pod("shop/web", WEB, "web", sync=(1, 3)), Pod("team/db", DB, "db", sync=(1, 3))


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def while_stopped(world, key, patch):
    """Change or delete an object while no signer runs."""
    world.api.listeners.clear()
    for signer in world.signers:
        signer.terminate()
    world.api.patch(key, patch) if patch else world.api.put(key, None)
    for signer in world.signers:
        signer.start()
    world.wait(20)


def test_a_certificate_that_fails_only_at_its_first_use_is_replaced():
    def story(world):
        world.begin(SECRETS, PODS[:1])
        (root,) = held_in(world.kubernetes.secret(DB)).roots
        key_usage = bytes.fromhex("0603551d0f")
        key_id = bytes.fromhex("0603551d0e")
        with_duplicate = ssl.DER_cert_to_PEM_cert(root.replace(key_usage, key_id))

        while_stopped(world, key_of(DB), {"data": {"ca.crt": encoded(with_duplicate)}})

        assert held_in(world.kubernetes.secret(DB)).roots == (root,)
        assert world.holders()["Verified"] == 1

    play(story)


def test_damaged_former_leaves_are_not_presented():
    def story(world):
        world.begin(SECRETS, PODS)
        world.revoke(service="web")
        former = json.loads(text_in(world.kubernetes.secret(DB), "former.json"))
        for given in former:
            given["leaf"]["key"] = 1

        while_stopped(world, key_of(DB), {"data": {"former.json": encoded(json.dumps(former))}})
        world.operator.change("rotate")
        world.wait(20)

        rewritten = json.loads(text_in(world.kubernetes.secret(DB), "former.json"))
        assert [given["leaf"]["key"][:10] for given in rewritten] == ["-----BEGIN"]
        assert world.holders()["Verified"] == 2

    play(story)


def test_without_its_lease_a_signer_names_the_secrets_whose_ca_it_keeps():
    def story(world):
        world.begin(SECRETS, PODS)

        while_stopped(world, LEASE, None)

        (line,) = (line for line in world.trace if "the Lease names no CA" in line)
        assert (WEB in line, DB in line, world.api.writes[key_of(DB)]) == (True, True, 1)

    play(story)


def test_labelled_secrets_outside_the_settings_cost_no_memory():
    def story(world):
        world.begin(SECRETS, [])
        junk = {"metadata": {"labels": {"caserver.internal/signer": "caserver"}}, "data": {"x": encoded("x" * 10**6)}}
        tracemalloc.start()
        for number in range(30):
            world.api.put(("secrets", "team", f"junk-{number}"), junk)
        world.wait(2)
        kept = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()

        assert kept < 10**7

    play(story)


def test_silent_endpoints_do_not_delay_the_checks_of_another_namespace():
    def story(world):
        world.begin(SECRETS, PODS)
        part = {
            "metadata": {"labels": {"kubernetes.io/service-name": "db"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [f"10.9.0.{number}"]} for number in range(250)],
            "ports": [{"name": "https", "port": 8443}],
        }
        world.api.put(("endpointslices", "team", "db-more"), part)
        world.wait(5)
        world.operator.change("rotate")
        world.wait(15)

        assert world.holders()["Verified"] == 1

    play(story)


def test_slow_lists_of_many_namespaces_do_not_cost_the_lease():
    def with_16_places(call):
        places = asyncio.Semaphore(16)

        async def slow(method, path, query, *rest):
            async with places:
                await asyncio.sleep(2 * ("limit" in query))
                return await call(method, path, query, *rest)

        return slow

    def story(world):
        for signer in world.signers:
            signer.link.call = with_16_places(signer.link.call)
        world.begin(
            {f"team-{number}/tls": {"service": f"web-{number}", "check": "web:443"} for number in range(25)}, []
        )

        world.until(lambda: world.kubernetes.secret("team-0/tls"), 30)

    play(story)
