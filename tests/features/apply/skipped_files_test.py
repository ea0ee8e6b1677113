"""A directory has files that ``apply`` does not read. It names them, and -prune deletes none of their objects."""

import pytest

from tests.testkit.cli import applying

site = applying.site

BASE = 'policy "base" { rules = "" }\n'
SHOP = 'policy "shop" { rules = "" }\n'


def write(site, name, text):
    path = site.directory / "mesh" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return path


async def applied(site):
    write(site, "base.hcl", BASE)
    shop = write(site, "shop.hcl", SHOP)
    await site.run("apply", str(shop.parent))
    return shop


async def policies(site):
    return set((await site.exported())["policy"])


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("teams/shop.hcl", SHOP),
        ("teams/eu/SHOP.HCL", SHOP),
        ("teams/shop.hcl", SHOP.encode("utf-16")),
        ("teams/shop.json", '{"policy":{"shop":{"rules":""}}}'),
        ("teams/shop.yaml", "policy:\n  shop: {}\n"),
        ("all.hcl/shop.hcl", SHOP),
        ("shop.tf", 'resource "consul_acl_policy" "shop" {}'),
        ("shop.yaml", "policies:\n  - name: shop\n"),
        ("shop.hcl.bak", SHOP),
        ("shop.hcl ", SHOP),
        ("shop.hlc", SHOP),
        ("shop", SHOP),
    ],
)
async def test_prune_keeps_the_objects_of_a_moved_file(site, name, text):
    shop = await applied(site)
    shop.unlink()
    write(site, name, text)
    mesh = str(shop.parent)

    for flags in (["-dry-run"], []):
        refusal = (await site.run("apply", mesh, "-prune", *flags, code=1)).err
        assert f'policy "shop": -prune would delete it, but it may be declared in mesh/{name}' in refusal

    assert await policies(site) == {"base", "shop"}
    assert f"Warning: mesh/{name.partition('/')[0]}: skipped" in (await site.run("apply", mesh)).out
    assert f"Warning: mesh/{name.partition('/')[0]}: skipped" in (await site.run("validate", mesh)).err


async def test_both_remedies_work(site):
    shop = await applied(site)
    shop.unlink()
    moved = write(site, "teams/shop.hcl", SHOP)

    both = await site.run("apply", str(shop.parent), f"{moved.parent}/", "-prune")
    assert both == (0, "No changes: the cluster has all that is declared.\n", "")

    await site.run("apply", str(shop.with_name("base.hcl")), "-prune")
    assert await policies(site) == {"base"}


async def test_prune_deletes_what_no_skipped_file_names(site):
    shop = await applied(site)
    shop.unlink()
    write(site, "staging/other.hcl", SHOP.replace("shop", "shop-2"))

    assert "Warning: mesh/staging: skipped" in (await site.run("apply", str(shop.parent), "-prune")).out
    assert await policies(site) == {"base"}


async def test_copies_of_a_read_file_and_other_files_of_a_repository_are_not_mentioned(site):
    shop = await applied(site)
    shop.write_text("policy {}")
    for name in ("shop.hcl~", "shop.hcl.orig", "#shop.hcl#", "README.md", "docs/a.md", ".git/a.hcl", ".ci.yaml"):
        write(site, name, SHOP)
    write(site, "tools/package.json", '{"name": "shop"}')
    (shop.parent / "loop").symlink_to(".")

    ended = await site.run("apply", str(shop.parent), "-prune")

    assert ("Warning" not in ended.out, ended.err) == (True, "")
    assert await policies(site) == {"base"}


async def test_a_config_map_is_read_quietly(site):
    mesh = write(site, "..2027_01_01/base.hcl", BASE).parent.parent
    (mesh / "..data").symlink_to("..2027_01_01")
    (mesh / "base.hcl").symlink_to("..data/base.hcl")

    assert "Warning" not in (await site.run("apply", str(mesh), "-prune")).out
    assert await policies(site) == {"base"}
