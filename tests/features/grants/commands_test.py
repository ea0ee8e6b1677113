"""The commands that grant names and lifetimes, with a real leader."""

import asyncio
import re
from ipaddress import ip_address

import pytest
from cryptography import x509

from caserver.cli import main
from tests.testkit.api.granting import MESH, host, nameless, update
from tests.testkit.cli import at_leader
from tests.testkit.keys import key_pem

world, run = at_leader.world, at_leader.run


async def listed(run):
    return " ".join((await run("connect ca service list")).splitlines()[-1].split())


async def test_fields_without_a_flag_stay(run):
    assert "outage of the CA of 6m45s" in await run("connect ca service set db -dns=b.org,a.org -ttl=15m")
    await run("connect ca service set db -ip=::1")
    assert await listed(run) == "db 15m a.org, b.org, ::1"
    await run("connect ca service set db -dns=None -ttl=0")
    assert await listed(run) == "db LeafCertTTL ::1"
    await run("connect ca service delete db")
    assert await listed(run) == "No service has a grant."


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        *(
            (f"{each} -dry-run", 0, "nothing was changed")
            for each in ("service set db -ttl=1h", "service delete db", "renew db")
        ),
        ("service set db -dns=a.org", 0, "Nothing changes"),
        ("service set db -dns=", 1, "to remove all, give -dns=none"),
        ("service set db -dns=none -dns=b.org", 1, "-dns=none alone"),
        ("service set db -ttl=", 1, "such as 15m"),
        ("service set db", 1, "give -dns, -ip or -ttl"),
        ("service set web -dns=a.org", 1, "add -shared"),
        ("service set * -ttl=10m", 1, "no pattern"),
        ("renew web*", 1, "no pattern"),
        ("renew", 1, "name one service"),
    ],
)
async def test_a_plan_or_a_mistake_changes_nothing(world, run, words, code, text):
    await run("connect ca service set db -dns=a.org")
    before = world.log.state

    assert text in await run(f"connect ca {words}", code)
    assert world.log.state is before


async def test_a_service_with_a_star_in_its_name_can_have_a_grant(run):
    await run("connect ca leaf web*")
    await run("connect ca service set web* -ttl=1h")

    assert await listed(run) == "web* 1h -"


async def test_renew_says_who_does_not_follow_and_what_stays_valid(world, run):
    await host(world, "db", HostName="old-agent")
    await run("connect ca leaf db")

    assert re.search(
        r"(?s)within 55 s.*former keys work until.*upgrade them on old-agent", await run("connect ca renew db")
    )
    assert (await run("connect ca renew bd")).endswith("bd has no live leaf; if you expected one, check the name\n")


async def test_a_service_that_is_named_like_a_command_keeps_its_name(world, capsys):
    environ = at_leader.shell(at_leader.address(world))

    assert await asyncio.to_thread(main, ["services", "set", "caserver agent", "-dns=a.org"], environ) == 0

    out, err = capsys.readouterr()
    assert "caserver agent has no leaf yet" in out
    assert "caserver server" not in out + err


async def test_hosts_show_their_names(run):
    await run("acl join-token create -service=etcd -host-name=n1 -dns=n1.org -ip=192.0.2.1")
    await run("acl join-token create -service=etcd -host-name=n2")
    await run("acl host update -name=n2 -ip=192.0.2.1 -shared")

    assert sorted(re.findall(r"Leaf Names: +(.*)", await run("acl host list"))) == [
        "etcd=192.0.2.1",
        "etcd=n1.org, etcd=192.0.2.1",
    ]


async def test_sign_takes_service_and_lifetime_beside_a_csr(world, run, tmp_path):
    await update(world, **MESH)
    (tmp_path / "csr").write_text(nameless())

    text = await run(f"connect ca sign -service=db -ttl=20m {tmp_path}/csr")

    assert re.search(r"(?s)Names +db.mesh.internal\nSubject +CN=db.mesh.internal\n.*Left +1[89]m", text), text


async def test_doctor_judges_a_csr_by_the_grant_of_its_service(world, run, tmp_path):
    uri = x509.UniformResourceIdentifier(f"spiffe://{world.log.state.trust_domain}/ns/default/dc/dc1/svc/db")
    (tmp_path / "csr").write_text(nameless(uri, x509.DNSName("a.org"), x509.IPAddress(ip_address("::1"))))
    for flag, text in (("-dns=a.org", "only its URI and a.org are allowed"), ("-ip=::1", "the CA can sign it")):
        await run(f"connect ca service set db {flag}")

        assert text in await run(f"connect ca doctor -csr={tmp_path}/csr", None)


async def test_leaf_says_why_a_service_has_no_dns_name(world, run):
    await update(world, **MESH)

    assert "none; LeafDNSNames needs a service name of" in await run("connect ca leaf pay_api")


async def test_the_operator_learns_which_names_a_host_loses(world, run):
    await host(world, "db", HostName="n1", DNSNames=["n1.org"], IPAddresses=["192.0.2.1"])

    assert "has lost" not in (added := await run("acl host update -name=n1 -ip=192.0.2.1 -ip=192.0.2.2"))
    assert "older than release 0.3.0" in added
    assert "Warning" not in await run("acl host update -name=n1 -ip=192.0.2.1 -ip=192.0.2.2")
    assert "Warning: the host has lost db=192.0.2.1;" in await run("acl host update -name=n1 -ip=192.0.2.2")
    assert "-dns=db=n1.org -ip=db=192.0.2.2" in await run("connect ca revoke -dry-run -host=n1")


@pytest.mark.parametrize("words", ["leaf db", "sign -service=db {}/csr"])
async def test_a_certificate_never_replaces_a_private_key(run, tmp_path, words):
    (tmp_path / "csr").write_text(nameless())
    (key := tmp_path / "db.key").write_text(key_pem("ec-256"))

    assert "holds a private key" in await run(f"connect ca {words.format(tmp_path)} -cert-out={key}", 1)
    assert key.read_text() == key_pem("ec-256")


@pytest.mark.parametrize(
    "words",
    [
        "connect ca service set web -dry-run",
        "connect ca service set web",
        "acl host update -name=n2",
        "acl join-token create -service=web",
    ],
)
async def test_sharing_names_every_other_owner(world, run, words):
    await host(world, "etcd", HostName="n1", DNSNames=["a.org"])
    await host(world, "web", HostName="n2")
    await run("connect ca service set db -dns=b.org,c.org")
    await run("connect ca leaf db")
    await run("connect ca service set db -dns=b.org")

    warned = re.findall(r"Warning: (.*\.org.*)", await run(f"{words} -dns=a.org,b.org,c.org,d.org -shared"))

    assert [re.sub(r" \(.*| until .*", "", each) for each in warned] == [
        "a.org is shared with etcd on the host n1",
        "b.org is shared with the service db",
        "leaves of the service db may have c.org",
    ]
