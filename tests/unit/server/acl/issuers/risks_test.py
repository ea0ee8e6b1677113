"""Unsafe binding rules and machine claims, for each known issuer."""

import re

import pytest

from caserver.pki.jws import NotVerified
from caserver.server.acl.auth_methods import check_claims
from caserver.server.acl.binding_rules import check_rule
from caserver.server.acl.issuers.risks import open_rules, shared_claim
from caserver.server.acl.issuers.table import ISSUERS
from caserver.server.acl.machines.checks import check_machine_claim, check_machine_rule
from caserver.server.state.stored.login import AuthMethod, BindingRule, JWTConfig
from tests.testkit.builders.cloud_jwts import AWS, AZURE, GITHUB, GOOGLE
from tests.testkit.manual import section

MICROSOFT = "https://login.microsoftonline.com"


def method_of(issuer, audiences=("caserver",), **members):
    return AuthMethod("ci", "", "", 60, "", JWTConfig(bound_issuer=issuer, bound_audiences=audiences, **members))


def is_open(issuer, selector="", service="web", **members):
    names = {f"/{name}": name for name in re.findall(r"(?:value|list)\.(\w+)", f"{selector} {service}")}
    method = method_of(issuer, **{"claim_mappings": names, "list_claim_mappings": names} | members)
    rule = BindingRule("1", "", "ci", selector, service)
    check_rule(rule, method.config)
    return any(open_rules(method, [rule]))


@pytest.mark.parametrize(
    "selector",
    [
        "",
        "value.ref == main",
        "value.actor == acme",
        'value.job_workflow_ref matches "^acme/"',
        "value.repository_owner == acme or value.ref == main",
        "value.repository_owner != other",
        'value.repository_owner != ""',
        "not value.repository_owner == other",
        "value.repository_owner contains acme",
        "repository_owner in value and value.repository_owner matches `.+`",
        "list.repository_owner is not empty",
        "other not in list.repository_owner",
        'value.repository_owner matches "^acme"',
        'value.repository_owner matches "^ac.e$"',
        'value.repository matches "acme/"',
        'value.repository matches "/shop$"',
        'value.repository not matches "^other/"',
        'value.sub == "environment:production"',
        'value.sub == "environment:repo:ref:refs/heads/main"',
        'value.sub matches "^repo:acme"',
        r"value.sub matches `^repo:acme\b`",
        'value.sub matches "^repo:acme/*"',
        'value.sub matches "^repo:acme/?"',
        'value.sub matches "^repo:acme/shop|pay"',
        'value.sub matches "^repo:[^/]+/shop:ref:refs/heads/main$"',
    ],
)
def test_a_selector_that_fixes_no_owner_is_open(selector):
    assert is_open(GITHUB, selector)


@pytest.mark.parametrize(
    "selector",
    [
        "value.repository_owner_id == 7",
        "value.repository_owner == acme and (value.ref == main or value.ref contains v)",
        'value.repository == "acme/shop" or value.repository_id == 7',
        "not (value.repository_owner != acme or value.ref == test)",
        "acme in list.repository_owner",
        'value.repository_owner matches "^(acme|acme-labs)$"',
        'value.repository matches "(?i)^acme/.*$"',
        'not value.repository not matches "^acme/"',
        'value.sub == "repo:acme/shop:ref:refs/heads/main"',
        'value.sub == "repo:acme@1/shop@2:ref:refs/heads/main"',
        'value.sub == "environment:production:repository_owner:acme"',
        r"value.sub matches `^repo:acme(@\d+)?\/[^:]+:ref:`",
    ],
)
def test_a_selector_that_fixes_the_owner_is_safe(selector):
    assert not is_open(GITHUB, selector)


def test_the_claim_counts_and_not_its_mapped_name():
    assert is_open(GITHUB, "value.repository == a", claim_mappings={"workflow": "repository"})
    assert not is_open(GITHUB, "value.ref == a", claim_mappings={"repository": "ref"})


def test_the_owner_in_the_name_of_the_service_excludes_nobody():
    assert is_open(GITHUB, service="${value.repository_owner}")


@pytest.mark.parametrize(
    ("issuer", "start"),
    [
        ("gitlab.com", "project_path:acme/"),
        ("agent.buildkite.com", "organization:acme:"),
        ("oidc.circleci.com", "org/1/"),
        ("oidc.codefresh.io", "account:1:"),
        ("identity.depot.dev", "spiffe://identity[.]depot[.]dev/org/1/"),
        ("app.terraform.io", "organization:acme:"),
        ("api.pulumi.com/oidc", "pulumi:deploy:org:acme:"),
        ("api.pulumi.com/oidc/v2", "pulumi:org:1:"),
        ("token.builds.bitrise.io", "app:1:"),
        ("scalr.io", "account:acme:"),
        ("oidc.vercel.com", "owner:acme:"),
        ("oidc.deno.com", "deployment:acme/"),
        ("oidc.modal.com", "modal:workspace_id:ac-1:"),
    ],
)
def test_the_start_of_a_subject_needs_the_separator_after_the_customer(issuer, start):
    assert not is_open(f"https://{issuer}", f'value.sub matches "^{start}"')
    assert is_open(f"https://{issuer}", f'value.sub matches "^{start[:-1]}"')


@pytest.mark.parametrize(
    ("issuer", "safe", "unsafe"),
    [
        ("https://gitlab.com", "namespace_path matches `^acme(/.+)*$`", "ref_protected == true"),
        ("https://agent.buildkite.com", "pipeline_id == 1", "pipeline_slug == shop"),
        ("https://token.builds.bitrise.io", 'sub == "app:1:workflow:deploy"', "repository_owner == acme"),
        ("https://identity.depot.dev", "repository_owner_id == 1", "workflow == deploy"),
        ("https://login.app.env0.com/", "organizationId == 1", "projectName == shop"),
        (f"{MICROSOFT}/common/v2.0", "tid == 1", 'email == "a@acme.test"'),
        (f"{MICROSOFT}/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0", "oid == 1", "tid == 1"),
        ("https://appleid.apple.com", "sub == 1", "email_verified == true"),
        (GOOGLE, 'hd == "acme.test"', r"email matches `@gmail\.com$`"),
        (GOOGLE, r"email matches `@acme\.test$`", r"email matches `@acme\.test`"),
        (
            GOOGLE,
            r"email matches `@a\.iam\.gserviceaccount\.com$`",
            r"email matches `@developer\.gserviceaccount\.com$`",
        ),
    ],
)
def test_each_issuer_has_its_own_claims_for_a_customer(issuer, safe, unsafe):
    assert (is_open(issuer, f"value.{safe}"), is_open(issuer, f"value.{unsafe}")) == (False, True)


@pytest.mark.parametrize(
    ("issuer", "audience"),
    [
        ("https://api.pulumi.com/oidc", "acme"),
        ("https://cognito-identity.amazonaws.com", "eu-west-1:92b6f6c3-031f-4219-b042-111111111111"),
    ],
)
def test_an_audience_is_enough_only_if_the_platform_sets_it(issuer, audience):
    assert not is_open(issuer, audiences=(audience,))
    assert is_open(issuer, audiences=(audience, "caserver"))
    assert is_open(GITHUB, audiences=(audience,))
    assert is_open("https://api.pulumi.com/oidc/v2", audiences=(audience,))


@pytest.mark.parametrize(
    ("issuer", "safe", "unsafe"),
    [
        ("https://api.pulumi.com/oidc/v2", "https://pulumi.com/org_id", "https://pulumi.com/current_env"),
        ("https://login.app.env0.com/", "https://env0.com/organization", "https://env0.com/env0Tag"),
        ("https://login.app.env0.com/", "https://env0.com/projectId", "https://env0.com/projectName"),
    ],
)
def test_the_name_of_a_claim_can_be_a_url(issuer, safe, unsafe):
    assert not is_open(issuer, "value.id == 1", claim_mappings={safe: "id"})
    assert is_open(issuer, "value.id == 1", claim_mappings={unsafe: "id"})


@pytest.mark.parametrize(
    "url",
    [
        f"{GITHUB}/",
        GITHUB.upper(),
        f"{GITHUB}:443",
        "gitlab.com",
        f"{GITHUB}/.well-known/openid-configuration",
    ],
)
def test_a_shared_issuer_is_known_in_each_spelling(url):
    assert is_open(url)


def test_shared_keys_without_an_issuer_admit_nobody():
    keys = f"{GITHUB}/.well-known/jwks"

    with pytest.raises(NotVerified, match="set BoundIssuer"):
        check_claims({"iss": GITHUB, "aud": "caserver", "iat": 1}, method_of("", jwks_url=keys).config, 1)
    assert not is_open("", jwks_url=keys)


@pytest.mark.parametrize(
    "issuer",
    [
        f"{GITHUB}/acme",
        "https://token.actions.acme.ghe.com",
        "https://gitlab.com.acme.test",
        "https://oidc.circleci.com/org/1",
        "https://oidc.vercel.com/acme",
        "https://api.bitbucket.org/2.0/workspaces/acme/pipelines-config/identity/oidc",
        "https://acme.app.spacelift.io",
        "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_a",
        AWS,
        AZURE,
    ],
)
def test_the_issuer_of_one_customer_needs_no_selector_even_with_shared_keys(issuer):
    assert not is_open(issuer, jwks_url=f"{GITHUB}/.well-known/jwks")


@pytest.mark.parametrize(
    ("issuer", "single", "shared"),
    [
        (GITHUB, "/check_run_id", "/sub"),
        (f"{GITHUB}/acme", "run_id", "run_number"),
        ("https://gitlab.com", "job_id", "project_id"),
        ("https://oidc.fly.io/acme", "sub", "app_name"),
        ("https://oidc.deno.com", "", "sub"),
        ("https://token.builds.bitrise.io", "", "sub"),
        (f"{GOOGLE}/", "/google/compute_engine/instance_id", "sub"),
    ],
)
def test_settings_for_machines_that_a_release_accepted_cause_only_a_warning(issuer, single, shared):
    method = method_of(issuer, machine_claim=shared)

    check_machine_claim(method.config)
    check_machine_rule(BindingRule("1", "", "ci", "", "web"), method)
    assert shared_claim(method)
    assert not shared_claim(method_of(issuer, machine_claim=single))


def test_the_manual_names_each_shared_issuer_with_its_best_claim():
    text = section("reference/access-control.md#shared-issuers")

    for issuer in (issuer for issuer in ISSUERS if issuer.customer_claims):
        assert re.search(rf"(?m)^\|.* {issuer.name}\b.*\| `{issuer.customer_claims[0]}`", text), issuer.name
