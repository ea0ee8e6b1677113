import fcntl
import ssl
from collections import UserDict
from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec.structs import replace

from caserver.client import ClientError, ClientSettings, Secret
from caserver.client.leaf import Identities
from caserver.client.model.trust import Trust
from caserver.client.state_file import write_state
from caserver.host.workload import joining
from caserver.host.workload.access import Access
from caserver.host.workload.files import opened
from caserver.host.workload.settings import Settings
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.client.authorities import NEW, cas
from tests.testkit.doubles.fake_ca import FakeCA, Refusal, serving
from tests.testkit.host.join_files import JOIN, access, joined


@pytest.mark.parametrize("first", [0, 1])
def test_hosts_begin_to_join_at_different_servers(tmp_path, first):
    fakes = [FakeCA(), FakeCA()]
    (tmp_path / "join").write_text(replace(JOIN, host=f"0000000{first}", fingerprints=()).reveal())
    with serving(fakes[0]) as one, serving(fakes[1]) as two:
        wanted = Settings(Access((one, two), ClientSettings()), None, None, "INFO", False, (), "other.consul")
        with pytest.raises(ClientError, match="for the trust domain"):
            joining.join(tmp_path / "join", tmp_path, wanted)

    assert fakes[first].asked


def test_a_host_does_not_join_another_ca_with_its_chosen_trust_domain(tmp_path):
    fake = FakeCA(trust_domain="example.org", origin="theirs")
    (tmp_path / "join").write_text(replace(JOIN, fingerprints=()).reveal())
    write_state(tmp_path / "state", Identities(trust=Trust("example.org", origin="ours")))
    with serving(fake) as address:
        wanted = Settings(Access((address,), ClientSettings()), None, None, "INFO", False, (), "example.org")
        with pytest.raises(ClientError, match="another CA with the same trust domain"):
            joining.join(tmp_path / "join", tmp_path, replace(wanted, state_file=tmp_path / "state"))

    assert {each.name for each in tmp_path.iterdir()} == {"join", "state"}


def test_servers_of_the_settings_or_of_the_operator_are_not_replaced(tmp_path):
    joined(tmp_path)
    assert access(tmp_path).follows
    assert not access(tmp_path, "https://lb:8501").follows
    joined(tmp_path, fixed=True)
    assert not access(tmp_path).follows


def test_the_latest_host_counts(tmp_path):
    joined(tmp_path, hosts=["a", "b", "c"])
    joining.save_learned(tmp_path, "c", {"servers": ("https://ca4:8501",)})

    assert (access(tmp_path).host, access(tmp_path).servers) == ("c", ("https://ca4:8501",))
    assert access(tmp_path, "https://lb:8501").servers == ("https://lb:8501",)


def test_a_server_that_has_not_shown_the_named_ca_gets_no_join_token(tmp_path):
    fake, ca = FakeCA(), WebCA(tmp_path)
    fake.refusals["/v1/status/https-ca"] = Refusal(200, '{"Certificates": [], "Signatures": []}')
    (tmp_path / "join").write_text(JOIN.reveal())
    context, issued = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ca.issue("127.0.0.1")
    context.load_cert_chain(issued.cert, issued.key)
    with serving(fake, context) as address:
        careless = ClientSettings(verify=False, token=Secret("token"))
        wanted = Settings(Access((address,), careless), None, None, "INFO", False, (), "")
        with pytest.raises(ClientError, match="another CA than the join string names"):
            joining.join(tmp_path / "join", tmp_path, wanted)

    assert {(path.partition("?")[0], token) for _, path, token in fake.asked} == {("/v1/status/https-ca", "")}


def test_two_writers_keep_the_changes_of_each_other(tmp_path):
    changes = {"servers": ("https://ca4:8501",)}, {"authorities": cas(NEW)}
    with ThreadPoolExecutor() as pool:
        for _ in range(10):
            joined(tmp_path)
            list(pool.map(lambda each: joining.save_learned(tmp_path, "b", each), changes))

            assert (access(tmp_path).servers, access(tmp_path).authorities) == (("https://ca4:8501",), cas(NEW))


def test_a_writer_holds_the_lock_between_reading_and_writing(tmp_path):
    class Learned(UserDict):
        def __getitem__(self, name):
            with opened(tmp_path) as other, pytest.raises(BlockingIOError):
                fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return self.data[name]

    joined(tmp_path)
    joining.save_learned(tmp_path, "b", Learned(servers=("https://ca4:8501",)))

    assert access(tmp_path).servers == ("https://ca4:8501",)


def test_a_running_agent_does_not_overwrite_a_newer_join(tmp_path):
    joined(tmp_path)
    joining.save_learned(tmp_path, "a", {"servers": ("https://ca4:8501",)})

    assert access(tmp_path).servers == ("https://ca1:8501",)


@pytest.mark.parametrize("member", ["servers", "hosts"])
def test_an_empty_list_is_damage(tmp_path, member):
    joined(tmp_path, **{member: []})

    with pytest.raises(ClientError, match="is damaged"):
        access(tmp_path)
