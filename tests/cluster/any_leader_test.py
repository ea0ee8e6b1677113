"""It does not matter which server leads: one server gets another value of each setting in turn, and becomes the leader."""

import json
import re
import uuid
from contextlib import contextmanager
from hashlib import sha256

import pytest
from cryptography import x509

from caserver.server.config.known_keys import SETTINGS
from caserver.server.config.scopes import Shared
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.operator.terminal import typed
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    MANAGEMENT,
    Cluster,
    free_ports,
    give_back,
    keygen,
    wait_for,
)

ADDRESSES = "127.0.0.11", "127.0.0.12", "127.0.0.13"
SEAL = {"cluster_secret_seal.seal_with": "cat", "cluster_secret_seal.open_with": "cat"}
DEVICE = {"connect.pkcs11.module": "/no/module.so", "connect.pkcs11.token": "ca", "connect.pkcs11.pin_file": "/no/pin"}
OWN_CERTIFICATE = {"tls.auto": False, "cert_file": "{files}/web.pem", "key_file": "{files}/web-key.pem"}
CLIENT_CA = {"ca_file": "{files}/cas/web-ca.pem"}
# Another value for each setting. A table has further keys that the value needs.
OTHER = {
    "node_name": "stranger",
    "datacenter": "west",
    "data_dir": "{files}/empty",
    "peer": {"peer.ca1.forward_port": "{port}"},
    "join_existing": True,
    "cluster_secret": keygen(),
    "cluster_secret_file": {"cluster_secret": None, "cluster_secret_file": "{files}/secret"},
    **dict.fromkeys(SEAL, SEAL),
    "cluster_secret_seal.timeout": "5s",
    "cluster_secret_seal.check_interval": "1h",
    "bind_addr": "127.0.0.14",
    "advertise_addr": "127.0.0.14",
    "ports.server": "{port}",
    "ports.forward": "{port}",
    "performance.raft_multiplier": 3,
    "performance.rpc_hold_timeout": "20s",
    "snapshot.dir": "{files}/backups",
    "snapshot.interval": "5h",
    "snapshot.retain": 3,
    "log_level": "debug",
    "log_json": True,
    **dict.fromkeys(("client_addr", "addresses.http"), f"{ADDRESSES[2]} 127.0.0.14"),
    "addresses.https": "127.0.0.14",
    "ports.http": -1,
    "ports.https": "{port}",
    "unix_sockets.mode": "0600",
    "unix_sockets.user": "0",
    "unix_sockets.group": "0",
    **dict.fromkeys(OWN_CERTIFICATE, OWN_CERTIFICATE),
    "tls.names": ["lb.example.com"],
    "ca_file": CLIENT_CA,
    "ca_path": "{files}/cas",
    "verify_incoming": {**CLIENT_CA, "verify_incoming": True},
    "verify_incoming_https": {**CLIENT_CA, "verify_incoming_https": True},
    "tls_min_version": "tls13",
    "tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "tls_prefer_server_cipher_suites": True,
    "http_config.allow_insecure_http": True,
    "http_config.allow_unauthenticated_https": True,
    "http_config.allowed_hosts": ["ca.example.com"],
    "http_config.block_endpoints": ["/v1/agent/connect/ca/leaf"],
    "http_config.allow_write_http_from": ["10.0.0.0/8"],
    "http_config.response_headers": {"http_config.response_headers.X-Team": "platform"},
    "ui_config.enabled": False,
    "limits.http_max_conns_per_client": 50,
    "limits.http_max_blocked_queries": 10,
    "limits.http_unauthenticated_per_second": 50,
    "limits.leaf_cache_max": 5,
    "connect.enabled": False,
    "connect.ca_provider": {**DEVICE, "connect.ca_provider": "pkcs11"},
    "connect.ca_config": {"connect.ca_config.leaf_cert_ttl": "5h", "connect.ca_config.private_key_bits": 384},
    "connect.file_dir": "{files}",
    **dict.fromkeys(DEVICE, DEVICE),
    **{key: DEVICE | {key: "9s"} for key in (f"connect.pkcs11.{each}_timeout" for each in ("sign", "login", "key"))},
    "connect.authorize_default": "allow",
    "default_intention_policy": "allow",
    "acl.enabled": False,
    "acl.default_policy": "allow",
    "acl.down_policy": "deny",
    "acl.tokens.initial_management": str(uuid.UUID(int=1)),
    "acl.tokens.initial_management_sha256": {
        "acl.tokens.initial_management": None,
        "acl.tokens.initial_management_sha256": sha256(b"another token").hexdigest(),
    },
    "acl.tokens.master": {"acl.tokens.initial_management": None, "acl.tokens.master": str(uuid.UUID(int=2))},
    "acl.tokens.agent": str(uuid.UUID(int=3)),
    "audit.file": None,
    "audit.required": True,
}
# With these, the server refuses to start, or does not reach the others.
CUT_OFF = {
    *("node_name", "data_dir", "peer", "cluster_secret", "cluster_secret_file"),
    *("bind_addr", "ports.server", "ports.forward"),
}
# These close the server to some of its own clients.
CLOSING = {"ports.http", "http_config.block_endpoints", "http_config.allow_write_http_from"}
UNSETTLED = {"ServerUnreachable", "ServerBehind", "ServerSilent", "NoLeader", "LeaderUnreachable", "SigningNotChecked"}


class Site:
    """Three servers, of which ca3 gets other settings. Commands ask ca1."""

    def __init__(self, cluster, files, spare_port):
        self.cluster, self.files, self.spare_port = cluster, files, spare_port
        self.first, _, self.odd = cluster.nodes
        self.settings = self.odd.config_file.read_text()

    def type(self, *words):
        return typed(list(words), {"CONSUL_HTTP_ADDR": self.first.url, "CONSUL_HTTP_TOKEN": MANAGEMENT})

    def findings(self):
        checks = json.loads(self.type("doctor", "-wait=0s", "-format=json").text)["Checks"]
        return {(each["Code"], each["Result"]) for each in checks if each.get("Code")}

    def restart(self, changes):
        settings = json.loads(self.settings)
        for key, value in changes.items():
            *blocks, name = key.split(".")
            table = settings
            for block in blocks:
                table = table.setdefault(block, {})
            table[name] = value.format(files=self.files, port=self.spare_port) if isinstance(value, str) else value
            if value is None:
                del table[name]
        if self.odd.running:
            self.cluster.stop(self.odd)
        self.odd.config_file.write_text(json.dumps(settings))
        self.odd.log_file.unlink()
        self.cluster.start(self.odd)
        wait_for("its start or end", lambda: "agent started" in self.odd.log or not self.odd.running or None)

    def lead(self, node):
        wait_for(
            f"{node.name} to lead", lambda: not self.type("cluster", "transfer-leader", f"-id={node.name}").code or None
        )
        self.settle()

    def settle(self):
        """Return the findings when all servers answer."""
        return wait_for("all servers", lambda: None if dict(found := self.findings()).keys() & UNSETTLED else found)

    def answers(self, node):
        """Return what the clients of one server get, without the parts that differ each time."""
        service = f"web-{uuid.uuid4().hex}"
        leaf = node.get(f"/v1/agent/connect/ca/leaf/{service}", token=MANAGEMENT).json()
        certificate = x509.load_pem_x509_certificate(leaf["CertPEM"].encode())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        connection = {"Target": "api", "ClientCertURI": leaf["ServiceURI"]}
        roots = node.get("/v1/connect/ca/roots")
        return {
            "names": [each.value.replace(service, "web") for each in names],
            "issuer": certificate.issuer,
            "hours": round((certificate.not_valid_after_utc - certificate.not_valid_before_utc).total_seconds() / 3600),
            "roots": [each["RootCert"] for each in roots.json()["Roots"]],
            "datacenter": roots.headers.get("x-caserver-datacenter"),
            "configuration": node.get(CONFIGURATION, token=MANAGEMENT).json(),
            "authorized": node.request("POST", "/v1/agent/connect/authorize", connection, token=MANAGEMENT).json(),
            "tokens": self.tokens(node),
            "without a token": node.get(f"/v1/agent/connect/ca/leaf/{service}").status,
            "audited": wait_for("the audit trail", lambda: self._is_audited(service) or None),
        }

    def tokens(self, node):
        return {each["AccessorID"] for each in node.get("/v1/acl/tokens", token=MANAGEMENT).json()}

    def _is_audited(self, service):
        lines = (line for file in self.files.glob("*.audit") for line in file.read_text().splitlines())
        return any("leaf issued" in line and service in line for line in lines)


def write_files(files):
    (files / "cas").mkdir(parents=True)
    (files / "secret").touch(mode=0o600)
    (files / "secret").write_text(keygen())
    WebCA(files).issue("web", hosts=ADDRESSES)
    WebCA(files / "cas")


@contextmanager
def three_servers(directory):
    files, ports = directory / "files", free_ports(2)
    write_files(files)
    settings = {"datacenter": "east", "acl": ACL_SETTINGS, "tls": {"auto": True}}
    try:
        with Cluster(directory, ("ca1", "ca2", "ca3"), settings=settings, addresses=ADDRESSES) as cluster:
            for node in cluster:
                config = json.loads(node.config_file.read_text())
                config["ports"]["https"] = ports[0]
                config["snapshot"] = {"dir": str(files / f"{node.name}-backups")}
                config["audit"] = {"file": str(files / f"{node.name}.audit")}
                node.config_file.write_text(json.dumps(config))
            cluster.start_ready().wait_applied()
            yield Site(cluster, files, ports[1])
    finally:
        give_back(ports)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with three_servers(tmp_path_factory.mktemp("any-leader")) as found:
        found.lead(found.first)
        assert found.findings() == set()
        found.usual = found.answers(found.first)
        yield found


def test_each_setting_has_another_value():
    assert OTHER.keys() == {each.key for each in SETTINGS}


@pytest.mark.parametrize("setting", SETTINGS, ids=lambda each: each.key)
def test_answers_stay_the_same_or_doctor_has_named_the_server(site, setting):
    other = OTHER[setting.key]
    site.lead(site.first)
    site.restart(other if isinstance(other, dict) else {setting.key: other})

    if setting.key in CUT_OFF:
        wait_for("a finding", lambda: any("ca3" in text for _, text in site.findings()) or None)
        site.restart({})
        return
    differences = [text for code, text in site.settle() if code in {"SettingsDiffer", "DatacenterDiffers"}]
    site.lead(site.odd)

    if isinstance(setting, Shared) or other is OWN_CERTIFICATE:
        key = (setting.spelling_of or setting.key) if isinstance(setting, Shared) else "tls.auto"
        (difference,) = differences
        assert f"the setting {key} (" in difference
        assert {" on ca1, ca2", " on ca3"} == set(re.findall(r" on ca[^;)]+", difference))
        for token in site.tokens(site.first) - site.usual["tokens"]:
            assert "has become a further management token" in site.odd.log
            site.restart({})
            site.first.request("DELETE", f"/v1/acl/token/{token}", token=MANAGEMENT).json()
    else:
        assert differences == []
        for node in (site.first,) if setting.key in CLOSING else (site.first, site.odd):
            assert site.answers(node) == site.usual


def test_a_lost_line_changes_no_spiffe_id(site):
    site.lead(site.first)
    site.restart({})
    site.restart({"datacenter": None})

    site.lead(site.odd)

    assert site.answers(site.odd) == site.answers(site.first) == site.usual
    assert "datacenter: missing, so this server keeps" in site.odd.log
    reloaded = site.odd.put("/v1/agent/reload", token=MANAGEMENT)
    assert (reloaded.status, "datacenter" in reloaded.text) == (200, False)
    assert site.findings() == set()


@pytest.mark.parametrize("is_lost", [False, True], ids=["transfer", "lost leader"])
def test_a_server_with_another_datacenter_hands_the_leadership_over(site, is_lost):
    second = site.cluster.node("ca2")
    site.lead(site.first)
    site.restart({"datacenter": "west"})
    site.settle()
    site.type("cluster", "transfer-leader", "-id=ca3")
    site.cluster.wait_for_log("handing the leadership over", site.odd)
    if is_lost:
        site.lead(second)
        site.cluster.kill(second)

    for _ in range(3):
        site.type("cluster", "transfer-leader", "-id=ca3")
        assert site.answers(site.first) == site.usual

    if is_lost:
        site.cluster.start(second)
    site.restart({})


def test_a_value_that_the_acl_mode_implies_is_no_difference(site):
    site.lead(site.first)
    site.restart({"connect.authorize_default": "deny"})

    assert site.settle() == set()


def test_a_reload_asks_for_the_restart_that_applies_a_setting_of_connect(site):
    site.lead(site.first)
    site.restart({})
    settings = json.loads(site.settings)
    settings["connect"]["authorize_default"] = "allow"
    site.odd.config_file.write_text(json.dumps(settings))

    assert "restart the agent to use it" in site.odd.put("/v1/agent/reload", token=MANAGEMENT).text


def test_a_corrected_replacement_leaves_no_warning(site):
    site.lead(site.first)
    site.restart({"datacenter": "dc1"})
    site.cluster.stop(site.odd)
    (site.odd.data_dir / "last-start.json").write_text('{"datacenter": "dc1"}')  # as after a first start with it

    site.restart({})

    assert site.settle() == set()


class Single:
    def __init__(self, cluster):
        self.cluster, (self.node,) = cluster, cluster.nodes
        self.settings = json.loads(self.node.config_file.read_text())

    def start(self, **settings):
        if self.node.running:
            self.cluster.stop(self.node)
        self.node.log_file.unlink(missing_ok=True)
        self.node.config_file.write_text(json.dumps(self.settings | settings))
        self.cluster.start_ready()

    def type(self, *words):
        return " ".join(typed(list(words), {"CONSUL_HTTP_ADDR": self.node.url}).text.split())

    def datacenter(self):
        return self.node.get("/v1/agent/connect/ca/leaf/web").json()["ServiceURI"].split("/")[-3]


@pytest.fixture
def single(tmp_path):
    with Cluster(tmp_path, ["ca1"], grows=True) as cluster:
        found = Single(cluster)
        found.start(datacenter="east")
        yield found


def test_a_single_server_names_a_change_of_its_datacenter_until_it_is_undone(single):
    for _ in range(2):
        single.start(datacenter="west")
        assert single.datacenter() == "west"
        assert 'set datacenter = "east" on every server' in single.type("doctor")

    single.start(datacenter="east")

    assert "changed from" in single.node.log
    assert "datacenter" not in single.type("doctor")


def test_the_return_of_a_datacenter_from_long_ago_is_a_change(single):
    single.cluster.stop(single.node)
    record = {"datacenter": "east", "renaming": {"former": "west", "at": 1_000_000_000}}
    (single.node.data_dir / "last-start.json").write_text(json.dumps(record))

    single.start(datacenter="west")

    assert "DatacenterChanged" in single.type("doctor")


def test_a_new_ca_ignores_the_record_of_a_former_one(single):
    single.cluster.stop(single.node)
    for file in {*single.node.data_dir.iterdir()} - {single.node.data_dir / "last-start.json"}:
        file.unlink()

    single.start()

    assert single.datacenter() == "dc1"


def test_new_servers_with_another_datacenter_do_not_depose_the_first_one(single):
    cluster = single.cluster
    for name in ("ca2", "ca3"):
        cluster.start(node := cluster.newcomer(name))
        cluster.add(node)
    wait_for("the finding", lambda: '"dc1" on ca2, ca3' in single.type("doctor", "-wait=0s") or None)

    assert (cluster.leader(), single.datacenter()) == (single.node, "east")
    assert "handing the leadership over" not in single.node.log


def test_a_restart_logs_each_shared_setting_that_has_changed(single):
    single.start(datacenter="east", default_intention_policy="deny", log_json=True)

    events = [json.loads(line).get("@message", "") for line in single.node.log.splitlines()]
    assert [each for each in events if "changed from" in each] == [
        'connect.authorize_default: changed from not set to "deny" since the last start'
    ]


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"datacenter": "a/b"}'])
def test_a_damaged_record_of_the_last_start_stops_no_server(single, content):
    (single.node.data_dir / "last-start.json").write_bytes(content)

    single.start()

    assert single.datacenter() == "dc1"


@pytest.mark.parametrize(("settings", "datacenter"), [({}, "east"), ({"datacenter": "west"}, "west")])
def test_a_new_cluster_has_the_datacenter_of_its_backup_or_says_so(single, tmp_path, settings, datacenter):
    single.type("backup", str(tmp_path / "b.snap"))
    single.cluster.stop(single.node)
    single.node.wipe()
    single.node.extra = [f"-restore={tmp_path}/b.snap"]

    single.start(**settings)

    assert single.datacenter() == datacenter
    assert ("DatacenterChanged" in single.type("doctor")) == bool(settings)
    plan = single.type("restore", "-dry-run", str(tmp_path / "b.snap"))
    assert ('the backup is of the datacenter "east"' in plan) == bool(settings)
