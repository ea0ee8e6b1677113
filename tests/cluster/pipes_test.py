"""``-out=-`` with a real server, for the commands that need its HTTPS."""

from caserver.common.join_string import parse_invitation
from tests.testkit.processes.region import Region


def test_a_pipe_gets_only_the_file(tmp_path):
    with Region(tmp_path / "ca") as region:
        region.init({"ca1": "127.0.0.1"}).wait_ready()

        def piped(words):
            return region.type(f"{{ caserver {words} -out=- 2>/dev/null | cat; }}").strip()

        assert piped("cluster https-ca") == region.type("caserver cluster https-ca").strip()
        (join_string,) = piped("invite web-1 -service=web").split()
        assert parse_invitation(join_string)
