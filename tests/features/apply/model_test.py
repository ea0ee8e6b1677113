"""Random complete files, applied in turn with -prune: each export means the same as the last file."""

from random import Random

import pytest

from caserver.cli.apply.mesh import as_hcl
from tests.testkit.builders import jwts
from tests.testkit.cli import applying
from tests.testkit.seeds import seeded

any_site = applying.any_site

TEXTS = ("", "plain", 'a "quote" and ${braces}', "two\nlines\n", "  indented\n", "EOF\n", "ü \u202e \\ \t")
RULES = (
    "",
    'operator = "read"\n',
    'service "${x}" {\n\tpolicy = "write"\n}\n\n# EOF\nnode_prefix "" { policy = "read" }\n',
    '{"acl": "read"}\n',
)


def some(random, items, most=3):
    return sorted(random.sample(list(items), random.randint(0, min(most, len(items)))))


def given(**members):
    return {key: value for key, value in members.items() if value}


def random_services(random, longest):
    free = [*(f"{letter}.example.org" for letter in "abcd"), "192.0.2.1", "2001:db8::1"]
    services = {}
    for name in some(random, ("db", "web", "pay", "two words"), 4):
        names = some(random, free, 2)
        free = [other for other in free if other not in names]
        services[name] = given(
            dns_names=[found for found in names if found.endswith("org")],
            ip_addresses=[found for found in names if not found.endswith("org")],
            ttl=random.choice(("", "10m", longest)),
            key_type=random.choice(("", "", "ec")),
        )
    return given(**services)


def random_method(random):
    claims = some(random, ("sub", "/k8s.io/name", "Team"))
    mappings = dict(zip(claims, random.sample("abc", len(claims)), strict=True))
    services = ["web", *(f"${{value.{name}}}" for name in mappings.values())]
    selectors = ["", *(f'value.{name} == "x"' for name in mappings.values())]
    rules = [
        (random.choice(services), random.choice(selectors), random.choice(TEXTS)) for _ in range(random.randint(0, 3))
    ]
    keys = random.choice(
        ({"jwt_validation_pub_keys": [jwts.public_pem()]},) * 3 + ({"jwks": {"keys": [jwts.jwk("ec-256", "k")]}},)
    )
    return given(
        description=random.choice(TEXTS),
        max_token_ttl=random.choice(("", "30m")),
        token_locality=random.choice(("", "global")),
        config=given(
            bound_audiences=["caserver"],
            bound_issuer=random.choice(("https://a.example",) * 3 + ("https://b.example",)),
            claim_mappings=mappings,
            clock_skew_leeway=random.choice(("", "5s", "-1s")),
            **keys,
        ),
        binding_rule=[
            given(bind_name=name, selector=selector, description=text) for name, selector, text in sorted(rules)
        ],
    )


def random_mesh(random, settings):
    """Return a file in the spelling of an export, so that equal meanings are equal values."""
    longest = random.choice(("1h", "24h", "100h"))
    issuer = {
        "url": random.choice(("", "https://id.example.org")),
        "ttl": random.choice(("5m", "30s")),
        "algorithm": "ES256",
        "rotation_period": random.choice(("24h", "2h")),
    }
    return {
        "ca": {
            **settings,
            "leaf_cert_ttl": longest,
            "leaf_dns_names": [f"{{service}}.{domain}" for domain in some(random, ("mesh.internal", "other.internal"))],
            "csr_max_per_second": random.choice((0, 300)),
        },
        "service": random_services(random, longest),
        "jwt_issuer": random.choice((issuer, {"enabled": False})),
        "auth_method": {name: random_method(random) for name in some(random, ("k8s", "CI"))},
        "policy": {
            name: {
                **given(description=random.choice(TEXTS), datacenters=some(random, ("dc1", "dc2"))),
                "rules": random.choice(RULES),
            }
            for name in some(random, ("a", "A", "b"))
        },
    }


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("seed", range(4))
async def test_each_export_means_the_same_as_the_last_file(any_site, seed):
    random = Random(seeded(seed))
    settings = (await any_site.exported())["ca"]
    for _ in range(12 if seed else 4):
        mesh = random_mesh(random, settings)

        await any_site.apply(random.choice((mesh, as_hcl(mesh))), "-prune")

        assert await any_site.exported() == mesh
        await any_site.apply((await any_site.run("export")).out, "-prune", "-dry-run")
