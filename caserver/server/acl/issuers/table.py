"""The table of known issuers, with the claims that name a customer, and the claims that name one machine or run."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

_AWS = "/https:~1~1sts.amazonaws.com~1/"
_GOOGLE = "/google/compute_engine/"
_CIRCLE = "oidc.circleci.com/"
_ENV0_IDS = ("organizationId", "organization", "projectId", "environmentId")
_MICROSOFT = r"https://(sts\.windows\.net|sts\.chinacloudapi\.cn|login\.microsoftonline\.(com|us))/"
_NAME = "[^*/:@]+"  # a whole name in an outline
_PATH = f"{_NAME}/"
# Everybody gets an address at these domains. Those of Google's default service accounts serve all projects.
_PUBLIC_DOMAIN = (
    r"(gmail|googlemail|outlook|hotmail|live|yahoo|icloud|me|privaterelay\.appleid)\.com$"
    r"|([^.]+|gcp-sa-[^.]+\.iam)\.gserviceaccount\.com$"
)
_DOMAIN = f"(?i).*@(?!{_PUBLIC_DOMAIN})[^*@]+$"


class Cloud(Struct, frozen=True, kw_only=True):
    """The further checks for the machines of a cloud. They refuse, so a new cloud would break stored settings."""

    without_claim: str  # the remedy if a JWT lacks its machine claim
    machine: re.Pattern[str]  # the values of a machine claim that name one machine
    example: str  # of such a value
    ignores_case: bool = False  # in those values
    chosen_claims: tuple[str, ...] = ()  # the caller chooses the claims below these paths
    other_way: str = ""  # the advice in place of the machine claims, if the cloud may omit them


class Issuer(Struct, frozen=True, kw_only=True):
    """The JWTs of one platform. All claims are in the form of ``auth_methods.usual_form``."""

    name: str
    url: str  # pattern of `iss`
    # No other customer can have the same value. The best claim is first. Empty: each customer has an issuer of its own.
    customer_claims: tuple[str, ...] = ()
    customer_parts: Mapping[str, str] = {}  # claim -> pattern of the ``outlines`` that fix the customer's part of it
    customer_audience: str = ""  # pattern of the audiences that the platform gives to only one customer
    machine_claims: tuple[str, ...] | None = None  # machines or runs share every other claim; None: unknown
    cloud: Cloud | None = None

    def names_customer(self, claim: str, outline: str) -> bool:
        """Return whether all values of a claim that fit an outline belong to one customer."""
        if claim in self.customer_claims and "*" not in outline:
            return True
        return claim in self.customer_parts and re.match(self.customer_parts[claim], outline) is not None


def _with_own(shared: Issuer, url: str) -> tuple[Issuer, Issuer]:
    """Return a shared issuer, and the form of it that belongs to one customer."""
    return shared, replace(shared, url=url, customer_claims=(), customer_parts={})


ISSUERS = (  # the first match counts
    *_with_own(
        Issuer(
            name="GitHub Actions",
            url=r"https://(vs)?token\.actions\.githubusercontent\.com",
            # Not job_workflow_ref or actor: any repository can call a public workflow, or react to a user's comment.
            customer_claims=(
                "repository_id",
                "repository",
                "repository_owner_id",
                "repository_owner",
                "enterprise_id",
                "enterprise",
            ),
            customer_parts={
                "repository": _PATH,
                "workflow_ref": _PATH,
                # Each repository chooses the claims of its subject, so even a whole subject may name no owner.
                "sub": f"([^*:]+:[^*:]*:)*(repo|repository(_owner)?(_id)?|workflow_ref|enterprise(_id)?):{_NAME}([/:@]|$)",
            },
            machine_claims=("check_run_id", "run_id"),
        ),
        r"https://(token\.actions\.(githubusercontent\.com/.+|[^/]+\.ghe\.com)|[^/]+/_services/token)",
    ),
    Issuer(
        name="GitLab.com",
        url=r"https://gitlab\.com",
        customer_claims=(
            *("project_id", "project_path", "namespace_id", "namespace_path", "sub"),
            *("job_project_id", "job_project_path", "job_namespace_id", "job_namespace_path"),
        ),
        customer_parts={"sub": f"project_path:{_PATH}|project_id:{_NAME}:"}
        | dict.fromkeys(("project_path", "namespace_path", "job_project_path", "job_namespace_path"), _PATH),
        machine_claims=("job_id", "pipeline_id"),
    ),
    Issuer(
        name="Buildkite",
        url=r"https://agent\.buildkite\.com",
        customer_claims=("organization_slug", "organization_id", "pipeline_id", "cluster_id", "queue_id", "sub"),
        customer_parts={"sub": f"organization:{_NAME}:"},
        machine_claims=("job_id", "build_id", "agent_id"),
    ),
    *_with_own(
        Issuer(
            name="CircleCI",
            url=r"https://oidc\.circleci\.com",
            customer_claims=(f"{_CIRCLE}project-id", f"{_CIRCLE}org-id", "sub"),
            customer_parts={"sub": f"org/{_PATH}"},
            machine_claims=(f"{_CIRCLE}job-id", f"{_CIRCLE}workflow-id", f"{_CIRCLE}pipeline-id"),
        ),
        r"https://oidc\.circleci\.com/org/.+",
    ),
    Issuer(
        name="Codefresh",
        url=r"https://oidc\.codefresh\.io",
        customer_claims=("account_id", "account_name", "pipeline_id", "sub"),
        customer_parts={"sub": f"account:{_NAME}:"},
        machine_claims=("workflow_id",),
    ),
    Issuer(
        name="Bitrise",
        url=r"https://token\.builds\.bitrise\.io",
        customer_claims=("app_slug", "workspace_slug"),
        customer_parts={"sub": f"app:{_NAME}:"},
        machine_claims=(),  # build_number counts within one app
    ),
    Issuer(
        name="Depot CI",
        url=r"https://identity\.depot\.dev",
        customer_claims=("org_id", "repository_id", "repository", "repository_owner_id", "sub"),
        customer_parts={"sub": rf"spiffe://identity\.depot\.dev/org/{_PATH}", "repository": _PATH},
        machine_claims=("job_id", "run_id"),
    ),
    Issuer(
        name="HCP Terraform",
        url=r"https://app(\.eu)?\.terraform\.io",
        customer_claims=(
            "terraform_organization_id",
            "terraform_organization_name",
            "terraform_project_id",
            "terraform_workspace_id",
        ),
        customer_parts=dict.fromkeys(("sub", "terraform_full_workspace"), f"organization:{_NAME}:"),
        machine_claims=("terraform_run_id",),
    ),
    Issuer(
        name="Pulumi Cloud",
        url=r"https://api\.pulumi\.com/oidc",
        customer_claims=("org", "stackId", "sub"),
        customer_parts={"sub": rf"pulumi:(deploy|environments):(org|pulumi\.organization\.login):{_NAME}:"},
        customer_audience="(?!caserver$).+",  # the organization; anybody could name one after the audience of our guides
        machine_claims=(),
    ),
    Issuer(
        name="Pulumi ESC",
        url=r"https://api\.pulumi\.com/oidc/v2",  # here, each organization can choose any audience
        customer_claims=tuple(
            f"https://pulumi.com/{claim}" for claim in ("org_id", "org", "current_env_id", "root_env_id")
        ),
        customer_parts={"sub": f"pulumi:org:{_NAME}:"},
        machine_claims=(),
    ),
    Issuer(
        name="env0",
        url=r"https://login\.app\.env0\.com",
        customer_claims=(*_ENV0_IDS, *(f"https://env0.com/{claim}" for claim in _ENV0_IDS), "sub"),
        machine_claims=("deploymentLogId", "https://env0.com/deploymentLogId"),
    ),
    Issuer(
        name="Scalr",
        url=r"https://scalr\.io",
        customer_claims=("scalr_account_id", "scalr_account_name", "scalr_environment_id", "scalr_workspace_id", "sub"),
        customer_parts={"sub": f"account:{_NAME}:"},
        machine_claims=("scalr_run_id",),
    ),
    *_with_own(
        Issuer(
            name="Vercel",
            url=r"https://oidc\.vercel\.com",
            customer_claims=("owner_id", "owner", "project_id", "sub"),  # a deployment can choose its audience
            customer_parts={"sub": f"owner:{_NAME}:"},
            machine_claims=(),
        ),
        r"https://oidc\.vercel\.com/.+",
    ),
    Issuer(
        name="Deno Deploy",
        url=r"https://oidc\.deno\.com",
        customer_claims=("org_id", "org_slug", "app_id", "context_id", "sub"),
        customer_parts={"sub": f"deployment:{_PATH}"},
        machine_claims=(),
    ),
    Issuer(
        name="Modal",
        url=r"https://oidc\.modal\.com",
        customer_claims=("workspace_id", "environment_id", "app_id", "function_id", "sub"),
        customer_parts={"sub": f"modal:workspace_id:{_NAME}:"},
        machine_claims=("container_id", "sub"),
    ),
    Issuer(
        name="Google Cloud",
        url=r"(https://)?accounts\.google\.com",
        customer_claims=(
            f"{_GOOGLE}project_id",
            f"{_GOOGLE}project_number",
            f"{_GOOGLE}instance_id",
            "email",
            "sub",
            "hd",
        ),
        customer_parts={"email": _DOMAIN},
        machine_claims=(f"{_GOOGLE}instance_id",),
        cloud=Cloud(
            machine=re.compile(r"[0-9]+"),
            example="the number that is the ID of the instance",
            without_claim="request the JWT on an instance of Compute Engine, with format=full",
        ),
    ),
    Issuer(
        name="Amazon Cognito",
        url=r"https://cognito-identity\.([^/.]+\.)?amazonaws\.com",
        customer_claims=("sub",),
        customer_parts={"aud": "[a-z0-9-]+:[0-9a-f-]{36}$"},
        customer_audience="[a-z0-9-]+:[0-9a-f-]{36}",  # the ID of an identity pool
    ),
    # For the next issuers, the audience names an application, but everybody can sign in to that application.
    Issuer(
        name="Microsoft accounts",
        url=rf"{_MICROSOFT}(consumers|9188040d-6c67-4c5b-b112-36a304b66dad)(/.*)?|https://login\.live\.com",
        customer_claims=("sub", "oid", "email"),  # all personal accounts have one tid
    ),
    Issuer(
        name="Microsoft Entra ID",
        url=rf"{_MICROSOFT}(common|organizations|\{{tenantid\}})(/.*)?",
        customer_claims=("tid", "oid", "sub"),  # each tenant can give its users any email
    ),
    Issuer(
        name="Apple",
        url=r"https://(appleid|account)\.apple\.com",
        customer_claims=("sub", "email"),
        customer_parts={"email": _DOMAIN},
    ),
    Issuer(name="Facebook", url=r"https://(www\.)?facebook\.com", customer_claims=("sub", "email")),
    Issuer(
        name="Slack",
        url=r"https://slack\.com",
        customer_claims=("https://slack.com/team_id", "https://slack.com/user_id", "sub"),
    ),
    # Each customer of the remaining platforms has an issuer of its own.
    Issuer(
        name="Bitbucket Pipelines",
        url=r"https://api\.bitbucket\.org/2\.0/workspaces/.+",
        machine_claims=("stepUuid", "pipelineUuid", "sub"),
    ),
    Issuer(name="Semaphore", url=r"https://[^/]+\.semaphoreci\.com", machine_claims=("job_id", "ppl_id", "wf_id")),
    Issuer(name="Spacelift", url=r"https://[^/]+\.spacelift\.io", machine_claims=("runId",)),
    Issuer(name="Fly.io", url=r"https://oidc\.fly\.io/.+", machine_claims=("machine_id", "machine_name", "sub")),
    Issuer(
        name="AWS",
        url=r"https://[^/]+\.tokens\.sts\.[^/]+/?",
        machine_claims=(f"{_AWS}ec2_source_instance_arn",),
        cloud=Cloud(
            machine=re.compile(r"arn:[^:]+:ec2:.+:instance/.+"),
            example="arn:aws:ec2:REGION:ACCOUNT:instance/INSTANCE_ID",
            without_claim="request the JWT on an EC2 instance, with the credentials of its instance profile",
            chosen_claims=(f"{_AWS}request_tags",),
        ),
    ),
    Issuer(
        name="Azure",
        url=f"{_MICROSOFT}.*",
        # Not oid: it names an identity, and a JWT does not show whether several machines use that identity.
        machine_claims=("xms_mirid", "xms_az_rid"),
        cloud=Cloud(
            without_claim="Azure omits it from JWTs for an app registration, so use a join string",
            other_way="a join string, because several machines can share an identity of Azure",
            # All machines of a uniform scale set have the ID of the set. A user-assigned identity has its own ID in xms_mirid.
            machine=re.compile(r"/subscriptions/.+/providers/microsoft\.compute/virtualmachines/[^/]+"),
            example="/subscriptions/ID/resourcegroups/GROUP/providers/Microsoft.Compute/virtualMachines/NAME",
            ignores_case=True,
        ),
    ),
)
_CLOUDS = tuple(issuer for issuer in ISSUERS if issuer.cloud)


def issuer_of(bound_issuer: str) -> Issuer | None:
    """Return the issuer that BoundIssuer means, in any spelling. Without BoundIssuer, no JWT of a known issuer is accepted."""
    url = "https://" + re.sub(r"^https?://|:443(?=/|$)|/\.well-known/.*", "", bound_issuer.strip().lower()).rstrip("/")
    return next((issuer for issuer in ISSUERS if re.fullmatch(issuer.url, url)), None)


def cloud_issuer(name: str) -> Issuer | None:
    """Return the row of the cloud that issues JWTs under exactly this name."""
    return next((issuer for issuer in _CLOUDS if re.fullmatch(issuer.url, name)), None)


def cloud_of(name: str) -> Cloud | None:
    """Return the checks of the cloud that issues JWTs under exactly this name."""
    issuer = cloud_issuer(name)
    return issuer.cloud if issuer else None
