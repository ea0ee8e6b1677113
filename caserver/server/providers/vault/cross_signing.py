"""Cross-signing with roots in Vault: create the CSR of a new root, and sign the CSR of another root."""

from __future__ import annotations

from datetime import datetime

from cryptography import x509
from cryptography.x509.oid import NameOID

from caserver.common.environment import Entropy
from caserver.common.text.times import format_time
from caserver.errors import ProviderRefused
from caserver.pki import certificates
from caserver.pki.certificates import describe, is_issued_by, key_id, load_certificate, public_key_der, uri_sans
from caserver.remedies import outside
from caserver.server.providers.vault.pki_engine import PKIEngine, VaultIssuer

_OVERRIDE = outside("add -force-without-cross-signing (ForceWithoutCrossSigning = true)")
# Parts of a subject by their names in Vault's API. Vault writes them in its own order.
_SUBJECT = {
    "organization": NameOID.ORGANIZATION_NAME,
    "ou": NameOID.ORGANIZATIONAL_UNIT_NAME,
    "country": NameOID.COUNTRY_NAME,
    "locality": NameOID.LOCALITY_NAME,
    "province": NameOID.STATE_OR_PROVINCE_NAME,
    "street_address": NameOID.STREET_ADDRESS,
    "postal_code": NameOID.POSTAL_CODE,
}


async def make_root_csr(engine: PKIEngine, issuer: VaultIssuer, root_pem: str) -> str | None:
    """Create a CSR with the key and names of a root; None if the engine does not have the key."""
    if not issuer.key_id:
        return None
    root = load_certificate(root_pem)
    parts = {
        name: [str(each.value) for each in root.subject.get_attributes_for_oid(oid)] for name, oid in _SUBJECT.items()
    }
    common_names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return await engine.make_cross_signing_csr(
        issuer.key_id,
        common_name=str(common_names[0].value) if common_names else "",
        uris=uri_sans(root),
        subject={name: values for name, values in parts.items() if values},
    )


def make_template(root_pem: str, entropy: Entropy, serial: int, not_before: datetime, not_after: datetime) -> str:
    """Return the root with another serial number and validity, signed by a throwaway key; this can take a second.

    Vault ignores the signature, but can keep its algorithm, so the key has the type of the root's key.
    """
    key = entropy.private_key("rsa", 2048) if describe(root_pem).key_type == "rsa" else entropy.private_key("ec", 256)
    return certificates.cross_sign(
        root_pem, issuer_pem=root_pem, issuer_key=key, serial=serial, not_before=not_before, not_after=not_after
    )


async def cross_sign(engine: PKIEngine, issuer_id: str, issuer_pem: str, template: str, *, csr_pem: str | None) -> str:
    """Sign the template of a root with an issuer of ``engine``; ProviderRefused if the result does not match it.

    Verifiers in Go and Rust compare names byte by byte. A CSR of Vault cannot contain every name, and HashiCorp Vault
    encodes the name of a CSR again. Such a root is signed with ``sign-self-issued``, which copies name, serial number
    and validity of the template.
    """
    target, issuer = load_certificate(template), load_certificate(issuer_pem)
    if csr_pem is not None and _same_ca(x509.load_pem_x509_csr(csr_pem.encode()), target):
        below = (certificates.path_length_limit(issuer_pem) or 0) - 1  # -1: no limit, which Vault refuses below one
        try:
            pem = await engine.sign_ca(issuer_id, csr_pem, not_after=target.not_valid_after_utc, path_length=below)
        except ProviderRefused as exc:
            raise _with_override(exc, "only if the active root is gone from Vault for good") from exc
        if _links(load_certificate(pem), issuer, target):
            return pem
    try:
        pem = await engine.sign_self_issued(issuer_id, template)
    except ProviderRefused as exc:
        why = "a root with such a name needs this request, on some servers with the capability sudo"
        raise _with_override(exc, "only if Vault can never allow it", why) from exc
    if not _links(load_certificate(pem), issuer, target):
        remedy = outside("choose a new root with another name").otherwise(_OVERRIDE, "only if it must be this root")
        raise ProviderRefused(
            f"the cross-signed certificate of {engine.path} does not match the new root ({target.subject.rfc4514_string()}), "
            f"or ends after {format_time(target.not_valid_after_utc)}"
        ).with_remedy(remedy)
    return pem


def _with_override(refusal: ProviderRefused, condition: str, remark: str = "") -> ProviderRefused:
    """Return a refusal whose repair comes first, and the rotation without cross-signing last."""
    repair = refusal.remedy or outside("read the log of Vault")
    cause = f"{refusal.bare_detail}; {remark}" if remark else refusal.bare_detail
    return ProviderRefused(cause).with_remedy(repair.otherwise(_OVERRIDE, condition))


def _links(signed: x509.Certificate, issuer: x509.Certificate, target: x509.Certificate) -> bool:
    """Whether verifiers that trust ``issuer`` take ``signed`` for ``target``, and only until that ends."""
    if signed.not_valid_after_utc > target.not_valid_after_utc:
        return False  # it would stay valid after the state has forgotten it
    return is_issued_by(signed, issuer) and _same_ca(signed, target) and key_id(signed) == key_id(target)


def _same_ca(one: x509.Certificate | x509.CertificateSigningRequest, other: x509.Certificate) -> bool:
    same_subject = one.subject.public_bytes() == other.subject.public_bytes()
    return same_subject and public_key_der(one) == public_key_der(other)
