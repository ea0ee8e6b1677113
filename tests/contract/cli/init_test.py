"""``caserver init`` writes a cluster that runs, or nothing."""

import shlex
import shutil
import stat
import subprocess
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest
from cryptography import x509

from caserver.cli import main
from caserver.server.config.addresses import ANY_IPV4, ANY_IPV6, has_ipv6
from tests.testkit.cli.init_folders import PORTS, contents, initialized, loaded, sourced
from tests.testkit.processes.cluster import agent_command, free_ports, keygen, wait_for

NEW_CA = ("-domain=Mesh.Internal.", "-trust-domain=example.org")


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_the_servers_run_in_place_from_moved_folders(count, tmp_path, capsys):
    out, names = tmp_path / "it's $HOME", [f"ca{each}" for each in range(1, count + 1)]
    ports = [f"-{name}-port={port}" for name, port in zip(PORTS, free_ports(4), strict=True)]
    servers, options = [f"{name}=127.0.0.{name[-1]}" for name in names], NEW_CA if count > 1 else ()
    assert main(["init", f"-out={out}", *ports, *options, *servers], {}) == 0
    environ = sourced(out)
    with ExitStack() as running, (tmp_path / "log").open("w") as log:
        for name in names:
            assert loaded((out / name).rename(tmp_path / name)).warnings == ()
            command = agent_command("agent", f"-config-file={tmp_path / name}/agent.hcl")
            running.callback(running.enter_context(subprocess.Popen(command, cwd="/", stdout=log, stderr=log)).kill)

        files = f"-cert-out={tmp_path}/web.crt", f"-key-out={tmp_path}/web.key"
        wait_for("a leaf", lambda: main(["connect", "ca", "leaf", "web", *files], environ) == 0 or None)
        wait_for("a backup", lambda: next(tmp_path.glob("ca1/backups/*"), None))
        capsys.readouterr()
        leaf = x509.load_pem_x509_certificate((tmp_path / "web.crt").read_bytes())
        assert leaf.subject.rfc4514_string() == ("CN=web.mesh.internal" if options else "")
        assert (b"spiffe://example.org/ns/default/dc/dc1/svc/web" in leaf.tbs_certificate_bytes) == bool(options)
        assert main(["connect", "ca", "leaf", "web"], environ | {"CONSUL_HTTP_TOKEN_FILE": ""}) == 1

    assert "403" in capsys.readouterr().err
    assert (tmp_path / "ca1/audit.log").read_text()


def test_json_has_the_servers_and_the_next_commands(tmp_path, capsys):
    first = initialized(capsys, tmp_path, "-https-port=9501", "ca1=2001:db8::1")
    added = initialized(capsys, tmp_path, "-add", "ca2=192.0.2.2")

    server = {"Name": "ca1", "Address": "2001:db8::1", "URL": "https://[2001:db8::1]:9501", "Folder": f"{tmp_path}/ca1"}
    assert (first["Servers"], first["AdminEnv"]) == ([server], f"{tmp_path}/admin.env")
    assert first["Ports"] == added["Ports"] == {"HTTPS": 9501, "HTTP": 8500, "Server": 8300, "Forward": 8303}
    assert [each["URL"] for each in added["Servers"]] == ["https://192.0.2.2:9501"]
    assert added["Next"] == [
        {"On": "192.0.2.2", "Command": "caserver install ca2"},
        {"On": "admin shell", "Command": "caserver cluster add ca2 -address=192.0.2.2:8300"},
    ]


@pytest.mark.parametrize(
    ("word", "command"),
    [
        ("ca1=127.0.0.1", "caserver server -config-file={}/ca1/agent.hcl"),
        ("-kubernetes", "kubectl create -f {}/kubernetes.yaml"),
    ],
)
def test_json_keeps_the_path_of_the_user(word, command, tmp_path, capsys):
    out = tmp_path / "it's connect ca doctor\x85"

    first = initialized(capsys, out, word)["Next"][0]

    assert (first["On"], shlex.split(first["Command"])) == (
        "this machine",
        [each.format(out) for each in command.split()],
    )


def test_each_server_listens_on_the_families_that_its_names_may_have(tmp_path, capsys):
    servers = ["a=[2001:DB8::1]", "b=192.0.2.2", "c=ca.example.com", "d=192.0.2.4"]

    assert main(["init", f"-out={tmp_path}", "-datacenter=East", "-name=lb.example.com", *servers], {}) == 0

    configs = [loaded(tmp_path / name) for name in "abc"]
    both = {ANY_IPV4, ANY_IPV6 if has_ipv6() else ANY_IPV4}
    assert [{each.bind_addr, ANY_IPV4} for each in configs] == [both, {ANY_IPV4}, both]
    assert all({*each.listen.https} == both and each.listen.http == ("127.0.0.1",) for each in configs)
    assert {each.datacenter for each in configs} == {"east"}
    assert 'names = ["lb.example.com"]' in (tmp_path / "a/agent.hcl").read_text()
    assert sourced(tmp_path)["CONSUL_HTTP_ADDR"] == "https://[2001:db8::1]:8501"
    assert sourced(tmp_path)["CASERVER_HTTP_SERVERS"].split(",")[:2] == [
        "https://[2001:db8::1]:8501",
        "https://192.0.2.2:8501",
    ]
    assert "Warning: 4 servers" in capsys.readouterr().err


def test_admin_env_follows_a_move_of_its_folder_but_not_of_itself(tmp_path):
    assert main(["init", f"-out={tmp_path}/cluster", "ca1=192.0.2.1"], {}) == 0
    names = ("CONSUL_CACERT", "CONSUL_HTTP_TOKEN_FILE")
    shutil.copy(tmp_path / "cluster/admin.env", tmp_path)
    assert {Path(sourced(tmp_path, "bash")[each]).parent for each in names} == {tmp_path / "cluster"}

    moved = (tmp_path / "cluster").rename(tmp_path / "it's $(id) safe")

    assert {Path(sourced(moved, "bash")[each]).parent for each in names} == {moved}


def test_secrets_are_private_and_never_replaced(tmp_path, capsys):
    out = tmp_path / "new" / "cluster"
    assert main(["init", f"-out={out}", "ca1=192.0.2.1"], {}) == 0
    secrets = {name: (out / name).read_text() for name in ("management.token", "ca1/cluster_secret", "ca1/agent.hcl")}

    assert main(["init", f"-out={out}", "ca2=192.0.2.2"], {}) == 1

    printed = capsys.readouterr()
    assert "is not empty" in printed.err
    assert "caserver install ca1" in printed.out
    assert str(uuid.UUID(secrets["management.token"].strip())) not in secrets["ca1/agent.hcl"]
    for name, text in secrets.items():
        assert (out / name).read_text() == text
        assert text.strip() not in printed.out
        assert [stat.S_IMODE(each.stat().st_mode) for each in (out / name, (out / name).parent)] == [0o600, 0o700]


def test_the_empty_working_directory_can_be_used(tmp_path, monkeypatch):
    (tmp_path / "lost+found").mkdir()
    monkeypatch.chdir(tmp_path)

    assert main(["init", "-out=.", "ca1=192.0.2.1"], {}) == 0
    assert Path("ca1/agent.hcl").exists()


@pytest.mark.parametrize(
    ("words", "faults"),
    [
        ("a=192.0.2.1 A=192.0.2.2 a=192.0.2.3", ["A=192.0.2.2: the name is repeated", "a=192.0.2.3: the name is"]),
        ("a=2001:db8::1 b=[2001:DB8:0::1]", ["b=[2001:DB8:0::1]: the address is repeated"]),
        ("a=localhost b=127.0.0.1", ["the address is repeated"]),
        ("../a=192.0.2.1 Admin.env=192.0.2.2", ["init writes a file", "../a: not a valid name"]),
        ('a=192.0.2.1:8300 b=10.0.0.256 c=fe80::1%" d={{GetPrivateIP}}', ["not an address"] * 4),
        ("a=224.0.0.1 b=fe80::1", ["not an address"] * 2),
        ("a=192.0.2.1 b=::ffff:192.0.2.1", ["the address is repeated"]),
        ("-domain={service}.mesh a=0.0.0.0", ['-domain: "{service}.mesh" is not a DNS name', "every address"]),
        (f"-domain={'x' * 63} a=192.0.2.1", ["-domain: a common name has at most 64"]),
        ("-trust-domain=spiffe://example.org a=192.0.2.1", ['-trust-domain: "spiffe://example.org" is not a DNS']),
        ("-domain= a=192.0.2.1", ["-domain: no value"]),
        ("192.0.2.1", ["no address"]),
        ("a=0.0.0.0 b=::", ["means every address"] * 2),
        ("a=127.0.0.1 b=192.0.2.2", ["127.0.0.1: other machines cannot reach loopback"]),
        ("-datacenter=a/b -name=a/b a=192.0.2.1", ['-name: "a/b"', '-datacenter: "a/b"']),
        ("-datacenter= -https-port=-1 a=192.0.2.1", ["-datacenter: no value", "-https-port: -1"]),
        ("-http-port=x -server-port=70000 a=192.0.2.1", ["-http-port: ", "-server-port: "]),
        ("-https-port=8500 a=192.0.2.1 a=192.0.2.2", ["name is repeated", "-https-port: 8500 is also -http-port"]),
    ],
)
def test_each_fault_is_reported_once_and_nothing_is_written(words, faults, tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}/out", *words.split()], {}) == 1

    for fault, line in zip(faults, capsys.readouterr().err.splitlines()[1:], strict=True):
        assert fault in line
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("option", NEW_CA)
@pytest.mark.parametrize("existing", ["-add", "-restore=backup.snap"])
def test_an_existing_ca_takes_no_options_of_a_new_one(existing, option, tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}", existing, option, "a=192.0.2.1"], {}) == 1
    assert f"; remove {option.partition('=')[0]}." in capsys.readouterr().err


def test_a_list_without_servers_is_refused(tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}"], {}) == 1
    assert "at least one server" in capsys.readouterr().err


@pytest.mark.slow
def test_a_failed_write_leaves_nothing(tmp_path):
    command = agent_command("init", f"-out={tmp_path}/new/out", "ca1=192.0.2.1")

    done = subprocess.run(["prlimit", "--fsize=100", *command], capture_output=True, text=True, check=False)

    assert (done.returncode, list(tmp_path.iterdir())) == (1, [])
    assert "File too large" in done.stderr


@pytest.fixture
def cluster(tmp_path, capsys):
    settings = "-datacenter=east", "-name=lb.example.com", "-https-port=9501", "-server-port=9300"
    assert main(["init", f"-out={tmp_path}/cluster", *settings, "ca1=192.0.2.1", "ca2=192.0.2.2"], {}) == 0
    capsys.readouterr()
    return tmp_path / "cluster"


def test_further_servers_get_the_settings_of_the_cluster_and_no_token(cluster, capsys):
    before = contents(cluster)
    for each in ("ca3=192.0.2.3", "ca4=[2001:db8::4]"):
        assert main(["init", "-add", f"-out={cluster}", each], {}) == 0

    first, new = loaded(cluster / "ca1"), loaded(cluster / "ca4")
    for field in ("cluster_secrets", "datacenter", "ports", "tls"):
        assert getattr(new, field) == getattr(first, field)
    assert ([*new.peers], new.bind_addr, new.warnings) == (["ca1", "ca2", "ca3", "ca4"], "::", ())
    assert (new.join_existing, first.join_existing, new.acl.initial_management_sha256) == (True, False, None)
    assert before.items() < contents(cluster).items()
    assert {each.stat().st_mode & 0o77 for each in cluster.glob("ca4/*")} == {0}
    printed = capsys.readouterr()
    assert "cluster add ca4 -address='[2001:db8::4]:9300'" in printed.out
    assert printed.err == ""


def test_the_configuration_of_a_server_replaces_outdated_folders(cluster, capsys):
    secret = cluster / "ca2/cluster_secret"
    secret.write_text(f"{keygen()}\n{secret.read_text()}")

    assert main(["init", "-add", f"-out={cluster}", "ca3=192.0.2.1"], {}) == 1
    assert "different cluster secrets" in capsys.readouterr().err
    assert main(["init", "-add", f"-out={cluster}", f"-config-dir={cluster}/ca2", "ca3=192.0.2.1"], {}) == 0

    assert (cluster / "ca3/cluster_secret").read_text() == secret.read_text()
    assert [*loaded(cluster / "ca3").peers] == ["ca2", "ca3"]
    assert "left out ca1 at 192.0.2.1" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "fault"),
    [
        ("-add -out=. ca3=192.0.2.3 ca1=192.0.2.4", "ca1 exists, and init never overwrites"),
        ("-add -out=. ca3=127.0.0.3", "use loopback for all servers or for none"),
        ("-add -out=. ca3=192.0.2.1 ca4=192.0.2.2", "no other server to join"),
        ("-add -out=. ../ca3=192.0.2.3", "not a valid name"),
        ("-add -out=. -datacenter=west ca3=192.0.2.3", "remove -datacenter"),
        ("-add -out=new ca3=192.0.2.3", "has no folder of a server"),
        ("-add -out=new -config-dir=ca1 -config-file=open.hcl ca3=192.0.2.3", "tls and acl as init writes them"),
        ("-add -out=new -config-file=missing.hcl ca3=192.0.2.3", "missing.hcl"),
        ("-out=new -config-dir=ca1 ca3=192.0.2.3", "need -add"),
    ],
)
def test_a_refused_addition_writes_nothing(cluster, words, fault, monkeypatch, capsys):
    monkeypatch.chdir(cluster)
    (cluster / "open.hcl").write_text('acl { enabled = false }\naddresses { https = "127.0.0.1" }')
    before = contents(cluster)

    assert main(["init", *words.split()], {}) == 1
    assert fault in capsys.readouterr().err
    assert contents(cluster) == before


def test_the_file_of_a_single_first_server_never_starts_it_alone_again(tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}", "ca1=192.0.2.1"], {}) == 0
    alone = loaded(tmp_path / "ca1")

    for each in ("ca2=192.0.2.2", "ca3=192.0.2.3"):
        assert main(["init", "-add", f"-out={tmp_path}", each], {}) == 0

    first = loaded(tmp_path / "ca1")
    assert ([*first.peers], first.join_existing, first.acl) == (["ca1", "ca2"], True, alone.acl)
    assert (tmp_path / "ca1/agent.hcl").stat().st_mode & 0o77 == 0
    assert capsys.readouterr().out.count("Appended the new servers") == 1


def test_a_reused_address_leaves_later_folders_usable(cluster):
    for each in ("ca3=192.0.2.2", "ca4=192.0.2.4", "ca5=192.0.2.5"):
        assert main(["init", "-add", f"-out={cluster}", each], {}) == 0

    assert [*loaded(cluster / "ca5").peers] == ["ca1", "ca3", "ca4", "ca5"]


@pytest.mark.parametrize("value", ["the secret is sealed", "is also ports.http", "caserver connect ca roots"])
def test_a_value_that_resembles_a_message_is_printed_unchanged(tmp_path, capsys, value):
    assert main(["init", f"-out={tmp_path}/new", f"-domain={value}", "ca1=127.0.0.1"], {}) == 1

    assert f'-domain: "{value}" is not a DNS name' in capsys.readouterr().err
