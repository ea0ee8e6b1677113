"""The issuers of AWS, Google Cloud and Azure, with the claims that identify a machine or a customer."""

from __future__ import annotations

import re

from msgspec import Struct

_AWS, _GOOGLE = "/https:~1~1sts.amazonaws.com~1/", "/google/compute_engine/"


class Cloud(Struct, frozen=True, kw_only=True):
    """The JWTs of one cloud. All claims are in the form of ``principals.usual_form``."""

    name: str
    issuer: re.Pattern[str]
    machine_claims: tuple[str, ...]  # several machines share every other claim, or the machine can change it
    without_claim: str  # the remedy if a JWT lacks its machine claim
    machine: re.Pattern[str]  # the values of a machine claim that name one machine
    example: str  # of such a value
    ignores_case: bool = False  # in those values
    customer_claims: tuple[str, ...] = ()  # if all customers have the same issuer, only these claims tell them apart
    chosen_claims: tuple[str, ...] = ()  # the caller chooses the claims below these paths


CLOUDS = (
    Cloud(
        name="AWS",
        issuer=re.compile(r"https://[^/]+\.tokens\.sts\.[^/]+/?"),  # one for each account
        machine_claims=(f"{_AWS}ec2_source_instance_arn",),
        machine=re.compile(r"arn:[^:]+:ec2:.+:instance/.+"),
        example="arn:aws:ec2:REGION:ACCOUNT:instance/INSTANCE_ID",
        without_claim="request the JWT on an EC2 instance, with the credentials of its instance profile",
        chosen_claims=(f"{_AWS}request_tags",),
    ),
    Cloud(
        name="Google Cloud",
        issuer=re.compile(r"(https://)?accounts\.google\.com"),
        machine_claims=(f"{_GOOGLE}instance_id",),
        machine=re.compile(r"[0-9]+"),
        example="the number that is the ID of the instance",
        without_claim="request the JWT on an instance of Compute Engine, with format=full",
        customer_claims=(f"{_GOOGLE}project_id", f"{_GOOGLE}project_number", f"{_GOOGLE}instance_id", "email", "sub"),
    ),
    Cloud(
        name="Azure",
        issuer=re.compile(r"https://(sts\.windows\.net|sts\.chinacloudapi\.cn|login\.microsoftonline\.(com|us))/.*"),
        machine_claims=("xms_mirid", "xms_az_rid"),
        without_claim="a system-assigned identity names its machine in xms_mirid, and a user-assigned one in xms_az_rid",
        # All machines of a uniform scale set have the ID of the set. A user-assigned identity has its own ID in xms_mirid.
        machine=re.compile(r"/subscriptions/.+/providers/microsoft\.compute/virtualmachines/[^/]+"),
        example="/subscriptions/ID/resourcegroups/GROUP/providers/Microsoft.Compute/virtualMachines/NAME",
        ignores_case=True,
    ),
)


def cloud_of(issuer: str) -> Cloud | None:
    """Return the cloud that issues JWTs under this name."""
    return next((each for each in CLOUDS if each.issuer.fullmatch(issuer)), None)
