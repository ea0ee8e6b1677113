"""Templates for the DNS names of leaves, and the services that get such names."""

from __future__ import annotations

import pytest

from caserver.pki.dns_names import dns_names, domain_of, template_of

LONG = ".".join(["d" * 47] * 3 + ["d" * 45])  # 189 characters


@pytest.mark.parametrize("domain", ["service.consul", "mesh", "a-1.2b.c3", "xn--mnchen-3ya.test", "1.a", LONG])
def test_a_template_is_the_service_and_a_domain(domain: str) -> None:
    assert domain_of(template_of(domain)) == domain
    (name,) = dns_names("s" * 63, (domain,))
    assert len(name) <= 253


@pytest.mark.parametrize(
    "template",
    [
        "",
        "web.service.consul",
        "{service}",
        "{service}.",
        "{service}service.consul",
        "x.{service}.consul",
        "{service}.{service}.consul",
        "{service}.Service.consul",
        "{service}.service..consul",
        "{service}.service.consul.",
        "{service}.-a.consul",
        "{service}.a_b.consul",
        "{service}.*.consul",
        "{service}.münchen.test",
        "{service}.0.0.1",
        "{service}.consul\n",
        f"{{service}}.{'d' * 64}",
        f"{{service}}.{LONG}d",
    ],
)
def test_anything_else_is_no_template(template: str) -> None:
    assert domain_of(template) is None


@pytest.mark.parametrize("service", ["web", "a", "0", "web-1", "x--y", "s" * 63])
def test_a_service_with_the_name_of_a_dns_label_gets_names(service: str) -> None:
    assert dns_names(service, ("a", "b.c")) == (f"{service}.a", f"{service}.b.c")
    assert dns_names(service, ()) == ()


@pytest.mark.parametrize(
    "service",
    ["Web", "web.db", "web_1", "-web", "web-", "s" * 64, "wéb", "*", "web ", "web\n", "xn--mnchen-3ya", "w b"],
)
def test_other_services_get_none(service: str) -> None:
    assert dns_names(service, ("a",)) == ()
