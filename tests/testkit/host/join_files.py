"""A join string, and the files of a host that has joined."""

from __future__ import annotations

import json

from caserver.client import ClientSettings, Secret
from caserver.common.join_string import JoinString
from caserver.host.workload import joining
from caserver.host.workload.access import Access

SECRET = "6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"
JOIN = JoinString(
    ("ca1:8501", "[2001:db8::1]:8501"), ("a1" * 32, "b2" * 32), ("web", "db_2"), "3f0a1b2c", 1800000000, Secret(SECRET)
)


def joined(directory, **members):
    content = {"servers": ["https://ca1:8501"], "authorities": [], "trust_domain": "a.consul", "hosts": ["a", "b"]}
    (directory / "joined.json").write_text(json.dumps(content | members))


def access(directory, *servers):
    return joining.joined_access(Access(servers, ClientSettings()), directory)
