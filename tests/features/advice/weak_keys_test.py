"""Keys that OpenSSL refuses at security level 3: each warning applies, and its steps repair a real handshake."""

import re
import ssl
from datetime import datetime
from pathlib import Path

import pytest

from tests.testkit.builders.company import Company
from tests.testkit.keys import key_pem, private_key
from tests.testkit.traffic.memory_tls import connected

RSA_2048 = "caserver config set PrivateKeyType=rsa PrivateKeyBits=2048"
P_224, P_256, P_384 = (f"caserver config set PrivateKeyType=ec PrivateKeyBits={bits}" for bits in (224, 256, 384))
UNDO, ROTATE = "caserver rotate undo", "caserver rotate"
ENTERS, STAYS = "refuse the new leaves", "still contain"
REISSUED = 40  # seconds


async def connects(place, roots, level):
    """Return whether two programs with the current leaf connect, if they trust ``roots``."""
    await place.wait(REISSUED)
    await place.run("caserver cert web -cert-out=web.crt -key-out=web.key")
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        for context in (server, client):
            context.set_ciphers(f"DEFAULT:@SECLEVEL={level}")
            context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
            context.load_verify_locations(cadata="".join(root.pem for root in roots))
            context.load_cert_chain("web.crt", "web.key")
        connected(server, client)
    except ssl.SSLError:
        return False
    return True


async def works_at_level_3(place):
    return await connects(place, place.fleet.state.roots, 3)


async def warning_of(place, line):
    """Make a change, and return its warning about level 3, which the dry run must have, too."""
    found = []
    for flag in ("-dry-run", ""):
        typed = re.sub(r"^caserver (rotate undo|\S+ [a-z]\S+|rotate)", rf"\g<0> {flag}", line)
        found.append(weak_key_line(await place.run(typed)))
    planned, done = found
    assert planned == done
    return done


async def follow(place, warning):
    """Take the steps of a warning, and those of a further warning that it refers to."""
    printed = ""
    for step in warning.split("; "):
        if waiting := re.search(r"wait up to (\d+) s", step):
            await place.wait(int(waiting[1]))
        elif command := re.search(r"(?:run: |run `)(caserver [^`]+)", step):
            printed = await place.run(command[1])
        elif "follow its warning" in step:
            await follow(place, weak_key_line(printed))


def weak_key_line(printed):
    return "".join(each for each in printed.splitlines() if ENTERS in each or STAYS in each)


def saved_as_former(name, root):
    Path("former.key").write_text(key_pem(name))
    Path("former.crt").write_text(root.pem)
    return "caserver config set PrivateKey=@former.key RootCert=@former.crt"


def own_root(name):
    Path(f"{name}.key").write_text(key_pem(name))
    return "caserver config set PrivateKey=@{}.key PrivateKeyType={} PrivateKeyBits={}".format(name, *name.split("-"))


def installing(chain):
    Path("chain.pem").write_text(chain)
    return "caserver roots install-chain chain.pem"


async def signed_by(place, company, key="ec 256"):
    """Return the command that installs a new intermediate with such a key."""
    if place.fleet.state.active_root.below:  # the setting is only for the next CSR
        await place.run("caserver config set PrivateKeyType={} PrivateKeyBits={}".format(*key.split()))
    csr = re.search(r"(?s)-----BEGIN.*REQUEST-----", await place.run("caserver roots csr"))[0]
    return installing(company.sign(csr) + company.pem)


@pytest.mark.parametrize(("change", "key"), [(RSA_2048, "RSA 2048"), (P_224, "P-224")])
async def test_the_first_weak_key_has_a_warning_whose_steps_repair_the_mesh(place, change, key):
    warning = await warning_of(place, change)
    assert ENTERS in warning
    assert key in warning
    assert not await works_at_level_3(place)

    await follow(place, warning)

    assert await works_at_level_3(place)
    assert not await warning_of(place, f"caserver config set {re.search(r'PrivateKeyType=rsa \w+=\d+', warning)[0]}")
    assert await works_at_level_3(place)
    assert not place.broken_calls()


async def own_then_weak(place, *, is_external):
    """Replace an own root by a weak one; return the own root and the warning."""
    first = place.fleet.state.active_root
    await place.run(own_root("ec-384"))
    await place.wait(REISSUED)
    await place.run(f"caserver roots withdraw {first.id}")  # a third root can prevent the cross-signature of an undo
    own, company = place.fleet.state.active_root, Company.root(place.clock.now(), key=private_key("rsa-2048"))
    return own, await warning_of(place, await signed_by(place, company) if is_external else own_root("rsa-2048"))


@pytest.mark.parametrize("is_external", [False, True], ids=["own weak root", "weak root of a company"])
async def test_the_repair_keeps_an_own_root(place, is_external):
    own, warning = await own_then_weak(place, is_external=is_external)
    assert not await works_at_level_3(place)

    assert f"of the root {own.id[:11]} as former.key and former.crt" in warning
    saved_as_former("ec-384", own)
    await follow(place, warning)

    assert place.fleet.state.active_root.id == own.id
    assert await works_at_level_3(place)
    assert not place.broken_calls()


async def test_undo_alone_repairs_the_mesh_below_the_root_of_a_company(place):
    first = place.fleet.state.active_root
    await place.run(await signed_by(place, Company.root(place.clock.now())))
    await place.wait(REISSUED)
    await place.run(f"caserver roots withdraw {first.id}")
    await place.run(RSA_2048)
    assert "caserver rotate undo" in await warning_of(place, ROTATE)
    weak = place.fleet.state.active_root
    assert not await works_at_level_3(place)

    assert not await warning_of(place, UNDO)

    assert await works_at_level_3(place)
    assert await connects(place, [weak], 2)


@pytest.mark.parametrize("way", ["undo", "undo to an own root", "config set"])
async def test_a_program_with_only_the_weak_root_accepts_new_leaves_after_a_return(place, way):
    if way != "undo":
        await place.run(own_root("ec-384"))
    strong = place.fleet.state.active_root
    await place.run(RSA_2048 if way == "undo" else own_root("rsa-2048"))
    weak = place.fleet.state.active_root

    warning = await warning_of(place, saved_as_former("ec-384", strong) if way == "config set" else UNDO)

    assert place.fleet.state.active_root.id == strong.id
    assert await connects(place, [weak], 2)
    assert STAYS in warning


async def test_the_steps_after_an_undo_withdraw_the_weak_root(place):
    await place.run(RSA_2048)
    weak = place.fleet.state.active_root
    warning = await warning_of(place, UNDO)
    assert not await works_at_level_3(place)

    await follow(place, warning)

    assert warning.endswith(f"caserver roots withdraw {weak.id}")
    assert "give up" not in warning
    assert await works_at_level_3(place)
    assert not place.broken_calls()


async def test_the_steps_after_an_undo_keep_an_own_root(place):
    await place.run(own_root("ec-384"))
    own = place.fleet.state.active_root
    await place.run(own_root("rsa-2048"))
    warning = await warning_of(place, UNDO)
    assert not await works_at_level_3(place)

    await follow(place, warning)

    assert place.fleet.state.active_root.id == own.id
    assert await works_at_level_3(place)
    assert await connects(place, [own], 3)


async def test_the_steps_after_an_undo_from_an_external_root_name_the_own_root_that_they_give_up(place):
    root, _ = await own_then_weak(place, is_external=True)
    warning = await warning_of(place, UNDO)
    assert not await works_at_level_3(place)

    await follow(place, warning)

    assert root.id[:11] in re.search(r"give up the root ([^,]+)", warning)[1]
    assert await works_at_level_3(place)
    assert not place.broken_calls()


async def test_an_own_root_works_again_at_the_time_that_undo_prints(place):
    root, _ = await own_then_weak(place, is_external=True)
    ends = datetime.fromisoformat(re.search(r"new leaves after (\S+);", await warning_of(place, UNDO))[1])

    await place.fleet.pass_time((ends - place.clock.now()).total_seconds())

    assert place.fleet.state.active_root.id == root.id
    assert await works_at_level_3(place)


@pytest.mark.parametrize(("before", "change"), [(P_384, P_256), (P_384, UNDO), (RSA_2048, ROTATE), (RSA_2048, P_224)])
async def test_no_warning_if_no_program_is_newly_affected(place, before, change):
    await place.run(before)

    assert not await warning_of(place, change)


async def test_a_weak_root_that_only_signs_a_link_needs_no_warning(place):
    await place.run(RSA_2048.replace(" set ", " set -force-without-cross-signing "))

    assert not await warning_of(place, P_256)
    assert await works_at_level_3(place)


@pytest.mark.parametrize(
    "before",
    [[RSA_2048], [ROTATE, RSA_2048, P_224], [RSA_2048, P_384, P_224], [RSA_2048, P_384, UNDO]],
    ids=["one", "two in a row", "two apart", "after undo"],
)
@pytest.mark.parametrize("change", [P_256, UNDO], ids=["new root", "undo"])
async def test_the_steps_remove_a_weak_key_that_stays_in_the_chains(place, before, change):
    for line in before:
        await place.run(line)
    warning = await warning_of(place, change)
    is_strong = place.fleet.state.active_root.key_bits in {256, 384}
    assert (STAYS in warning) == (is_strong and not await works_at_level_3(place))

    await follow(place, warning)

    assert await works_at_level_3(place) == is_strong
    assert not place.broken_calls()


async def test_the_steps_name_an_own_root_that_they_give_up(place):
    await place.run(own_root("ec-384"))
    own = place.fleet.state.active_root.id
    await place.run(own_root("rsa-2048"))

    warning = await warning_of(place, own_root("ec-521"))
    await follow(place, warning)

    assert f"give up the root {own[:11]}," in warning
    assert await works_at_level_3(place)


async def test_a_weak_intermediate_below_a_strong_root(place):
    company = Company.root(place.clock.now())
    assert not await warning_of(place, await signed_by(place, company))

    warning = await warning_of(place, await signed_by(place, company, "rsa 2048"))
    assert (ENTERS in warning, "undo" in warning) == (True, False)
    assert not await works_at_level_3(place)

    assert not await warning_of(place, await signed_by(place, company))
    assert await works_at_level_3(place)


async def test_a_weak_intermediate_stays_in_the_chains_of_the_next_root(place):
    company = Company.root(place.clock.now())
    await place.run(await signed_by(place, company))
    await place.run(await signed_by(place, company, "rsa 2048"))
    await place.run(P_256)

    warning = await warning_of(place, ROTATE)
    assert not await works_at_level_3(place)
    await follow(place, warning)

    assert await works_at_level_3(place)


async def test_a_weak_root_above_a_strong_intermediate(place):
    company = Company.root(place.clock.now(), key=private_key("rsa-2048"))

    warning = await warning_of(place, await signed_by(place, company))
    assert "CN=Root" in warning
    assert not await works_at_level_3(place)
    await follow(place, warning)

    assert await works_at_level_3(place)
