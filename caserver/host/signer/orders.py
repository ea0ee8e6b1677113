"""From the request of a kubelet to an order for the servers, and from their leaf to the answer. Pure functions."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, load_der_public_key
from msgspec import Struct, field

from caserver.client.leaf import Leaf
from caserver.client.list_results import ListResult
from caserver.common.pod_times import LIFETIME_MIN
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidCSR
from caserver.host.signer.objects import Pod, Request, stamp, verdict
from caserver.pki.certificates import read_all, uri_sans
from caserver.pki.csr import allowed_key
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe import parse_service_uri

_KEY_MAX = 2048  # bytes of a CSR, or of key and proof; those of RSA4096 have 1,100
_LEAVES_MAX = 100  # of one pod, as in the API
_SKEW = 300  # seconds by which a provider with its own clock may lengthen a leaf


class Denial(Exception):
    """A request can never succeed, whatever an operator changes. The spec of a pod is immutable."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Result(ListResult, frozen=True, rename="pascal"):
    """Answer of the servers for one pod: a leaf, or an error."""

    chain_pem: str = field(name="CertPEM", default="")
    serial_number: str = ""
    refresh_at: datetime | None = None


class Signed(Struct, frozen=True):
    """A checked leaf for a pod."""

    leaf: Leaf  # without its key
    serial_number: str
    status: dict[str, Any]  # of the request


def check_request(request: Request) -> None:
    """Raise Denial for a key or annotations that the signer does not support."""
    spec = request.spec
    if spec.unverified_user_annotations:
        raise Denial("InvalidUnverifiedUserAnnotations", "this signer knows no userAnnotations; remove them")
    try:
        key = (
            x509.load_der_x509_csr(spec.csr).public_key()
            if spec.csr
            else load_der_public_key(spec.pkix_public_key or b"")
        )
        allowed_key(key, "the request")
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion, InvalidCSR) as exc:
        raise Denial("UnsupportedKeyType", "use keyType ECDSAP256, or another one of ECDSA or RSA") from exc
    if len(spec.csr or (spec.pkix_public_key or b"") + (spec.proof_of_possession or b"")) > _KEY_MAX:
        raise Denial("InvalidRequest", f"the key and its proof have more than {_KEY_MAX} bytes")


def check_pod(request: Request, pod: Pod, signer_name: str) -> tuple[str, int]:
    """Return the workload of the pod and its number of leaves; Denial if the request does not describe the pod.

    The API server checks this only with the admission plugin NodeRestriction.
    """
    spec, leaves = request.spec, pod.projections(signer_name)
    if not leaves or (pod.spec.service_account_name, pod.spec.node_name) != (spec.service_account_name, spec.node_name):
        raise Denial("InvalidRequest", "the pod has another service account, node or signer than its request")
    return pod.workload, min(leaves, _LEAVES_MAX)


def order_for(request: Request, service: str, workload: str, leaves: int) -> dict[str, Any]:
    """Return one pod of a request to the servers."""
    spec = request.spec
    ttl = spec.max_expiration_seconds - min(_SKEW, (spec.max_expiration_seconds - LIFETIME_MIN) // 2)
    pod = {"Namespace": request.metadata.namespace, "Name": spec.pod_name, "UID": spec.pod_uid, "Workload": workload}
    key: dict[str, Any] = {"PublicKey": spec.pkix_public_key, "Proof": spec.proof_of_possession}
    if spec.csr:
        key = {"CSR": encode_pem("CERTIFICATE REQUEST", spec.csr)}
    return {**pod, "Leaves": leaves, "Service": service, "TTL": f"{ttl}s", **key}


def read_result(service: str, result: Result) -> Signed:
    """Return the leaf in a result; ValueError if the pod cannot have it."""
    try:
        chain = read_all(result.chain_pem)
        (uri,) = uri_sans(chain[0])
        if result.refresh_at is None or parse_service_uri(uri).service != service:
            raise ValueError(uri)  # noqa: TRY301 - one message for all
    except (ValueError, CaserverError) as exc:
        raise ValueError(f"the server has sent something else than a leaf for {service}") from exc
    begins, ends = int(chain[0].not_valid_before_utc.timestamp()), int(chain[0].not_valid_after_utc.timestamp())
    if ends - begins < LIFETIME_MIN:
        raise ValueError(
            f"leaves of {service} live for less than an hour, which Kubernetes refuses; raise maxExpirationSeconds, "
            "or replace an issuer that expires"
        )
    leaf = Leaf(service, uri, tuple(each.public_bytes(Encoding.DER) for each in chain), Secret(""), begins, ends)
    times = {
        "notBefore": stamp(begins),
        "notAfter": stamp(ends),
        "beginRefreshAt": stamp(result.refresh_at.timestamp()),
    }
    status = {"certificateChain": result.chain_pem, **times, **verdict("Issued", "Issued", uri, begins)}
    return Signed(leaf, result.serial_number, status)
