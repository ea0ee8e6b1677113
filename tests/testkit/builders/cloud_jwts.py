"""JWTs in the documented forms of platforms, for the guides and the auth methods in ``deploy/examples/machines``.

They use words such as ISSUER_ID as those files do, so that the tests read the files unchanged. A key of the tests signs them.
"""

import json
from pathlib import Path

from tests.testkit.builders import jwts

EXAMPLES = Path(__file__).parents[3] / "deploy" / "examples" / "machines"
AWS = "https://ISSUER_ID.tokens.sts.global.api.aws"
GOOGLE = "https://accounts.google.com"
GITHUB = "https://token.actions.githubusercontent.com"
AZURE = "https://sts.windows.net/TENANT_ID/"
AZURE_GROUP = "/subscriptions/SUBSCRIPTION_ID/resourcegroups/shop"
# Release 0.4.0 shipped these settings, so they stay accepted. Azure itself omits xms_mirid for this audience.
RELEASED_AZURE = {
    "BoundIssuer": AZURE,
    "BoundAudiences": ["api://APP_ID"],
    "MachineClaim": "xms_mirid",
    "ClaimMappings": {"xms_mirid": "resource"},
}


def config_of(cloud):
    """Return the example for a cloud, with the test's key in place of the URL of the cloud's keys."""
    config = RELEASED_AZURE
    if cloud != "azure":
        config = json.loads((EXAMPLES / f"{cloud}.json").read_text())
        del config["JWKSURL"]
    return config | {"JWKS": {"keys": [jwts.jwk("rsa-2048", "1"), jwts.jwk("ec-384", "2")]}}


def signed(claims, now, life=300):
    """Sign like the cloud: AWS as the guide's command asks, the others with RSA."""
    claims = {name: each for name, each in claims.items() if each is not None} | {
        "iat": int(now),
        "exp": int(now) + life,
    }
    is_aws = ".tokens.sts." in claims["iss"]
    return jwts.sign(claims, "ec-384", "ES384", kid="2") if is_aws else jwts.sign(claims, "rsa-2048", "RS256", kid="1")


def aws(instance="i-1", role="shop", account="123456789012"):
    arn = f"arn:aws:iam::{account}:role/{role}"
    own = {"aws_account": account, "source_region": "eu-west-1", "principal_id": arn, "ou_path": ["o-1/r-1/"]}
    if instance:
        own["ec2_source_instance_arn"] = f"arn:aws:ec2:eu-west-1:{account}:instance/{instance}"
    return {"iss": AWS, "aud": "caserver", "sub": arn, "jti": "c9c99a1c", "https://sts.amazonaws.com/": own}


def google(instance="1", project="PROJECT", account="shop"):
    own = {
        "project_id": project,
        "project_number": 7,
        "zone": "europe-west1-b",
        "instance_id": instance,
        "instance_name": "shop-1",
    }
    email = f"{account}@{project}.iam.gserviceaccount.com"
    return {
        "iss": GOOGLE,
        "aud": "caserver",
        "sub": "1075",
        "azp": "1075",
        "email": email,
        "google": {"compute_engine": own},
    }


def azure(resource):
    identity = "92b6f6c3-031f-4219-b042-111111111111"
    return {
        "iss": AZURE,
        "aud": "api://APP_ID",
        "sub": identity,
        "oid": identity,
        "tid": "TENANT_ID",
        "xms_mirid": resource,
    }


def github(owner="acme", run="1", ref="refs/heads/main"):
    return {
        "iss": GITHUB,
        "aud": "caserver",
        "sub": f"repo:{owner}/shop:ref:{ref}",
        "repository": f"{owner}/shop",
        "repository_id": "123456789" if owner == "acme" else "1234567890",
        "repository_owner": owner,
        "ref": ref,
        "ref_type": "branch",
        "event_name": "push",
        "run_id": run,
        "run_attempt": "1",
        "workflow_ref": f"{owner}/shop/.github/workflows/deploy.yml@{ref}",
    }
