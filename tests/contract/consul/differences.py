"""Deliberate differences from the recorded Consul. The manual lists each reason in consul-compatibility.md."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase


@dataclass(frozen=True)
class Difference:
    """Expected answer to the recordings whose names match ``recordings``. Its body begins with ``text``."""

    recordings: tuple[str, ...]
    status: int
    reason: str
    text: str | None = None  # None: the recorded text
    headers: bool = True  # False: the headers differ, too


MISTAKE = "a caller's mistake is a 4xx, with Consul's text on the first line"
BREAKS = "settings that would break signing or verification are refused"
PATCH = "PATCH changes single settings"
NO_ROUTE = "caserver serves only the CA endpoints of Consul's API; `caserver help api` lists them"

DIFFERENCES: tuple[Difference, ...] = (
    Difference(("c01-*-q-dc_nope", "c01-path-leaf-ab", "c01-path-leaf-pct-slash"), 400, MISTAKE),
    Difference(
        (
            "c02-cfg-csr-bad",
            "c02-cfg-interttl-3h",
            "c02-cfg-interttl-bad",
            "c02-cfg-interttl-short",
            "c02-cfg-invalid-utf8",
            "c02-cfg-leaf-gt-inter",
            "c02-cfg-leafttl-0",
            "c02-cfg-leafttl-0s",
            "c02-cfg-leafttl-2y",
            "c02-cfg-leafttl-59m",
            "c02-cfg-leafttl-8761h",
            "c02-cfg-leafttl-bad",
            "c02-cfg-leafttl-bool",
            "c02-cfg-leafttl-empty",
            "c02-cfg-leafttl-huge",
            "c02-cfg-leafttl-neg",
            "c02-cfg-leafttl-num-small",
            "c02-cfg-pk--0",
            "c02-cfg-pk-dsa-2048",
            "c02-cfg-pk-ec--1",
            "c02-cfg-pk-ec-2048",
            "c02-cfg-pk-ec-512",
            "c02-cfg-pk-ed25519-256",
            "c02-cfg-pk-rsa-*",
            "c02-cfg-rotation-empty",
        ),
        400,
        MISTAKE,
    ),
    Difference(
        ("c02-clean-garbage-key-only",),
        400,
        "no answer quotes a secret, not even an unreadable one; " + MISTAKE,
        "error generating CA root certificate: error generating CA: error parsing private key: no PEM-encoded data found",
    ),
    Difference(
        ("c02-cfg-fresh-garbage-key", "c02-cfg-garbage-key-fresh"),
        400,
        BREAKS,
        "error configuring provider: error parsing private key: no PEM-encoded data found",
    ),
    Difference(
        ("c02-clean-cert-in-key",),
        400,
        BREAKS,
        "error configuring provider: error parsing private key: unknown PEM block type for signing key: CERTIFICATE",
    ),
    Difference(("c02-cfg-leafttl-1d",), 200, "a duration may have days and years", "{", headers=False),
    Difference(("c07-master-config-put-badprov",), 400, MISTAKE),
    Difference(
        ("c07-opread-config-get",),
        200,
        "the CA configuration shows no secrets, so operator:read is enough to read it",
        "{",
    ),
    Difference(("c02-cfg-expired-fresh",), 400, BREAKS, "RootCert: expired at 2026-11-22T11:25:51Z"),
    Difference(
        ("c02-cfg-wrongtd-fresh",), 400, BREAKS, "RootCert: names another trust domain, 'spiffe://other.consul'"
    ),
    Difference(("c02-cfg-skip-validate-leaf-short",), 400, BREAKS, "Config.SkipValidate: would switch the checks"),
    Difference(
        ("c02-cfg-rotation-neg", "c02-cfg-rotation-short", "c02-cfg-rotation-zero"),
        400,
        BREAKS,
        "error configuring provider: rotation period must be greater or equal than 1h0m0s",
    ),
    Difference(("c02-cfg-unknown-config-key",), 400, "unknown keys are refused, not stored", "Config.Foo: unknown key"),
    Difference(
        ("c02-cfg-clusterid-in-config",),
        400,
        "an invalid cluster ID is refused, not stored",
        "error configuring provider: cluster_id was supplied but was not a valid UUID",
    ),
    Difference(
        ("c02-cfg-createindex-toplevel",),
        409,
        "a stale ModifyIndex is a conflict; Consul answers 200 and drops the write",
        "the configuration is at index ",
    ),
    Difference(
        (
            "c02-cas-right-modifyindex",
            "c02-cfg-after-fwcs",
            "c02-cfg-cas-query",
            "c02-cfg-config-*",
            "c02-cfg-conseq-good",
            "c02-cfg-content-type-form",
            "c02-cfg-csr-*",
            "c02-cfg-interttl-huge",
            "c02-cfg-leafttl-*",
            "c02-cfg-nonl-fresh",
            "c02-cfg-pk-ec-521",
            "c02-cfg-recover-force",
            "c02-cfg-recover-same-cert-right-key",
            "c02-cfg-reset",
            "c02-cfg-rotate-after-mismatch",
            "c02-cfg-rotation-num",
            "c02-cfg-snake-*",
            "c02-clean-rsa-key-only",
            "c02-put-good-rsa",
            "c02-put-ttl-only",
            "c06-put-via-follower",
            "c07-master-config-put",
            "c07-opwrite-config-put",
        ),
        200,
        "the answer to a PUT says what it did",
        "{",
        headers=False,
    ),
    Difference(("c01-method-config-HEAD", "c01-method-config-POST"), 405, PATCH, headers=False),
    Difference(("c01-method-config-OPTIONS",), 200, PATCH, headers=False),
    Difference(("c01-method-config-PATCH",), 400, PATCH, "Bad request: Request decode failed: ", headers=False),
    Difference(
        ("c02-cfg-recover-from-garbage-key",),
        200,
        "a key that cannot cross-sign is refused",
        "",
    ),
    Difference(
        ("c02-put-null-connection-dropped",),
        400,
        "Consul closes the connection",
        "Bad request: Request decode failed: ",
        headers=False,
    ),
    Difference(
        ("c01-method-*-FOO", "c01-method-*-get"),
        400,
        "an unknown HTTP method is refused before any route (400)",
        "",
        headers=False,
    ),
    Difference(
        ("c02-clean-cert-in-key-leaf",),
        200,
        "a refused configuration changes nothing",
        "{",
        headers=False,
    ),
    Difference(
        ("c01-authorize-post",),
        200,
        "a certificate of another trust domain is not authorized; Consul does not check the trust domain",
        '{\n    "Authorized": false,\n    "Reason": "Identity from an external trust domain: x.consul"\n}\n',
    ),
    Difference(
        ("c06-noquorum-0-consistent-immediately",),
        500,
        "a read without a leader waits for an election, then fails",
        "No cluster leader",
    ),
    Difference(
        ("c07-opwrite-config-put-badjson",),
        400,
        "a syntax error in JSON is reported with its line and column",
        "Bad request: Request decode failed: invalid JSON: ",
    ),
    Difference(
        ("c07-*-config-put-badjson",),
        403,
        "the permission is checked before the body is read",
        "Permission denied",
    ),
    Difference(
        (
            "c07-form-header-empty",
            "c07-leafcache-none",
            "c07-leafcache-svcread",
            "c07-nodewrite-config-get",
            "c07-nodewrite-config-put",
            "c07-nodewrite-config-put-badprov",
            "c07-nodewrite-raftconf",
            "c07-nodewrite-snapshot",
            "c07-none-leaf-web",
            "c07-none-self",
            "c07-opread-config-put",
            "c07-opread-config-put-badprov",
            "c07-opread-leaf-db",
            "c07-opread-leaf-web",
            "c07-opread-self",
            "c07-opwrite-leaf-web",
            "c07-opwrite-self",
            "c07-svcprefixwrite-config-put",
            "c07-svcprefixwrite-config-put-badprov",
            "c07-svcprefixwrite-raftconf",
            "c07-svcprefixwrite-self",
            "c07-svcread-config-put",
            "c07-svcread-config-put-badprov",
            "c07-svcread-leaf-web",
            "c07-svcread-raftconf",
            "c07-svcread-self",
            "c07-svcwrite-leaf-db",
            "c07-svcwrite-raftconf",
            "c07-svcwrite-self",
            "c07-svcwrite-snapshot",
        ),
        403,
        "a refusal names the missing permission, as in later versions of Consul",
        "Permission denied: ",
    ),
    Difference(
        ("c05-disabled-put-empty",),
        500,
        "with Connect disabled, no body is parsed",
        "Connect must be enabled in order to use this endpoint",
    ),
    Difference(
        ("c01-ae-gzip-404", "c01-path-trail-roots", "c01-path-unknown-*", "c06-follower1-unknown"),
        404,
        "an unknown path gets 404 with one line of explanation",
        NO_ROUTE,
        headers=False,
    ),
)


# Of ``data/login.jsonl``.
LOGIN_DIFFERENCES: tuple[Difference, ...] = (
    Difference(
        ("am-create-min", "am-new-no-audience-no-issuer", "am-new-config-keys-other-case"),
        400,
        "an auth method needs an audience",
        "Invalid Auth Method: BoundAudiences must be set",
    ),
    Difference(
        ("am-create-rsa1024",),
        400,
        "only strong keys for signatures count, and `JWTSupportedAlgs` is enforced",
        "Invalid Auth Method: error parsing public key JWTValidationPubKeys[0]",
    ),
    Difference(
        ("am-create-ed25519",), 200, "only strong keys for signatures count, and `JWTSupportedAlgs` is enforced"
    ),
    Difference(
        ("am-update-type",),
        400,
        "the only type of auth methods is `jwt`, also for Kubernetes",
        "Invalid Auth Method: Type should be one of: [jwt]",
    ),
    Difference(
        ("am-create-jwks-unreachable",), 200, "an auth method can be changed while the server with its keys is down"
    ),
    Difference(
        (
            "am-create-body-null",
            "am-create-key-string-not-list",
            "am-create-leeway-bad",
            "am-create-leeway-negative",
            "am-create-unknown-config-key",
            "am-new-leeway-5s",
            "am-new-leeway-number-string",
        ),
        400,
        "the members of `Config` have their JSON types",
        "Bad request: AuthMethod decoding failed: ",
    ),
    Difference(
        ("br-create-selector-unmapped-*",),
        400,
        "a selector names only mapped claims, and never matches because a claim is missing",
        "invalid Binding Rule: Selector is invalid: no claim is mapped to",
    ),
    Difference(
        ("sel-list-not-in-missing-claim", "sel-ne-missing"),
        403,
        "a selector names only mapped claims, and never matches because a claim is missing",
        "Permission denied",
    ),
    Difference(
        ("br-create-role-*", "br-create-type-node"),
        400,
        "a binding rule binds to a service, not to a role or node",
        "BindType ",
    ),
    Difference(
        ("bind-node", "bind-role", "bind-role-claim-other-case", "bind-role-name-other-case", "bind-role-template"),
        403,
        "a binding rule binds to a service, not to a role or node",
        "Permission denied",
    ),
    Difference(
        ("bind-name-claim-float", "bind-name-claim-uppercase"),
        403,
        "a claim is never changed to make a valid service name",
        "Permission denied",
    ),
)


def difference(name: str, differences: Iterable[Difference] = DIFFERENCES) -> Difference | None:
    """Return the deliberate difference of a recording, or None."""
    return next((each for each in differences if any(fnmatchcase(name, one) for one in each.recordings)), None)


# Parts of a leaf that differ from the recorded leaf: name -> reason.
LEAF_DIFFERENCES: Mapping[str, str] = {
    "subject": "is empty, as in later versions of Consul: `we-b` and `web` had the same common name, which some clients check",
    "subjectAltName": "is critical, as RFC 5280 4.2.1.6 requires without a subject",
}

# Headers that only caserver sends: name -> reason.
OWN_HEADERS: Mapping[str, str] = {
    "Retry-After": "tells a client when to retry",
    "X-Caserver-Renew-After": "tells a client when to request its next leaf",
    "X-Caserver-Error": "tells a client the code of an error",
    "X-Caserver-Error-Values": "tells a client the values of that code",
    "X-Caserver-Backups": "tells the doctor whether a server writes automatic backups",
    "X-Caserver-Level": "tells a command whether every server knows a repeated write",
    "X-Caserver-Digest": "lets a client wait with signs of life while the answer stays the same",
    "X-Caserver-Reports": "tells a holder whether the servers take its reports, and when to send them again",
    "X-Caserver-Datacenter": "tells a client the datacenter of the SPIFFE ID in its CSR",
    "X-Caserver-Reissue-Window": "tells a client over how many seconds to spread its new leaves after a rotation",
    "X-Caserver-Leaf-Domains": "tells a client when its leaf has other DNS names than a new one",
    "X-Caserver-Restored": "tells a client that a restore has happened",
    "X-Caserver-Withdrawn": "tells a client whether a missing root was withdrawn, or lost in a restore",
    "X-Caserver-Origin": "tells a client whether unknown roots are of its CA, or of a server with -dev",
    "Cache-Control": "prevents caches from storing private keys and tokens",
}

# Configuration files that Consul accepted and caserver refuses: name -> part of the error.
FILE_DIFFERENCES: Mapping[str, str] = {
    "c05-bad-garbage-key": "no PEM-encoded data found",
    "c05-unknown-caconfig-key": "ca_config.foo: unknown key",
}


def file_difference(name: str) -> str | None:
    """Return part of the error for a file that only caserver refuses, or None."""
    return FILE_DIFFERENCES.get(name)


# Commands whose output differs: name -> part of caserver's output.
COMMAND_DIFFERENCES: Mapping[str, str] = {
    "c08-ca-badsub": "Usage: caserver connect ca <subcommand>",
    "c08-ca-nosub": "Usage: caserver connect ca <subcommand>",
    "c08-set-config-badjson": "Error parsing config file: invalid JSON: ",
    "c08-get-config-help": "Usage: caserver connect ca get-config",
    "c08-set-config-help": "Usage: caserver connect ca set-config",
    "c08-set-config-extra": 'Ignoring the unknown key "Extra"',  # a warning on standard error
}
