"""A client that cannot read its CA file names the remedy wherever it reports that."""

import gzip
from contextlib import closing

from caserver.client import ClientSettings
from caserver.client.feed import Feed
from caserver.client.servers import Servers
from tests.testkit.processes.cluster import wait_for


def test_a_feed_names_the_command_that_unpacks_the_file(tmp_path):
    (file := tmp_path / "ca.gz").write_bytes(gzip.compress(b"roots"))
    servers = Servers(["https://127.0.0.1:1"], settings=ClientSettings(ca_file=file))

    with closing(Feed(servers, ["web"])) as feed:
        assert "unpack it with gunzip" in wait_for(
            "a problem", lambda: ("gzip" in feed.problem("web") and feed.problem("web")) or None
        )
