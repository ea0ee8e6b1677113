"""Neither the manual nor a shipped file teaches people to turn the verification of a certificate off."""

from __future__ import annotations

import re

import pytest

from tests.testkit.manual import DOCS, page
from tests.testkit.processes.cluster import ROOT

# Each pattern, with a text that it must find
UNVERIFIED = {
    r"\bcurl\b(?:\\\n|.)*?[\s`\"](?-i:-[a-zA-Z]*k[a-zA-Z]*)\b": "curl https://web \\\n    -fik",
    r"--insecure|--no-check-certificate": "mosquitto_pub --insecure",
    r"check_hostname\s*=\s*False|CERT_NONE|_create_unverified_context": "context.check_hostname = False",
    r"(?:verify|\bssl|rejectUnauthorized)\s*[=:]\s*\"?(?:false|0)\b": "requests.get(url, verify=False)",
    r"skip[\w-]*verif": "InsecureSkipVerify: true",
    r"verify(?:_client)?\s+(?:off|none|optional_no_ca)\b": "proxy_ssl_verify off;",
    r"sslmode=(?!verify-full)": "psql sslmode=require",
    r"ACCEPT_UNTRUSTED": "trust_chain_verification: ACCEPT_UNTRUSTED",
}
# The reference must describe every setting.
SETTINGS = ("| `TLSSkipVerify` |", "`verify=False` checks no certificate")
DESCRIBED = re.compile("|".join(map(re.escape, SETTINGS)))
FILES = [
    ROOT / "README.md",
    *DOCS.rglob("*.md"),
    *(file for top in ("configs", "deploy") for file in (ROOT / top).rglob("*") if file.is_file()),
]


@pytest.mark.parametrize(("pattern", "sample"), UNVERIFIED.items(), ids=UNVERIFIED.values())
def test_no_page_and_no_example_turns_verification_off(pattern: str, sample: str) -> None:
    find = re.compile(pattern, re.IGNORECASE).findall
    texts = {str(file.relative_to(ROOT)): DESCRIBED.sub("", file.read_text(errors="replace")) for file in FILES}

    assert find(sample)
    assert {name: found for name, text in texts.items() if (found := find(text))} == {}


def test_a_new_cluster_gets_the_domain_that_guides_and_examples_verify() -> None:
    assert "# caserver init -domain=mesh.internal " in page("guides/production.md")
