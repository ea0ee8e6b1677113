"""Certificate policies along a path (RFC 5280 6.1), as Java processes them.

Leaves have no policy. So the tree of valid policies matters only because Java checks qualifiers and mappings while it is
not empty. Its last level is enough to know that: the policies that the next certificate may continue.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cryptography import x509
from cryptography.hazmat import asn1
from cryptography.x509.oid import CertificatePoliciesOID, ExtensionOID

from caserver.pki.certificates import extension
from caserver.pki.extension_lists import extensions
from caserver.pki.java_names import is_self_issued

_ANY = CertificatePoliciesOID.ANY_POLICY


@asn1.sequence
class _Mapping:
    issuer_policy: x509.ObjectIdentifier
    subject_policy: x509.ObjectIdentifier


@asn1.sequence
class _Wrapped:
    content: asn1.TLV


@asn1.sequence
class _Mappings:
    content: list[_Mapping]


def policy_problems(path: Sequence[x509.Certificate]) -> Iterator[tuple[x509.Certificate, str]]:
    """Yield each CA whose policies Java rejects, and why. The path begins with the issuer of the leaf, and has no root."""
    expected = {_ANY}
    any_left = mappings_left = len(path) + 1  # certificates until anyPolicy and mappings have no effect
    for authority in reversed(path):
        if not expected:
            return
        yield from ((authority, each) for each in _qualifier_problems(authority))
        is_counted, mappings = not is_self_issued(authority), _mappings(authority)
        valid = _valid(authority, expected, honours_any=any_left > 0 or not is_counted)
        if valid and any(_ANY in (each.issuer_policy, each.subject_policy) for each in mappings):
            yield authority, "has a Policy Mapping with anyPolicy, which RFC 5280 forbids"
        expected = _mapped(valid, mappings, is_allowed=mappings_left > 0)
        any_left, mappings_left = any_left - is_counted, mappings_left - is_counted
        for each in extensions(authority):
            if each.critical and isinstance(each.value, x509.InhibitAnyPolicy):  # otherwise Java ignores it
                any_left = min(any_left, each.value.skip_certs)
        if (limits := extension(authority, x509.PolicyConstraints)) and limits.inhibit_policy_mapping is not None:
            mappings_left = min(mappings_left, limits.inhibit_policy_mapping)


def _qualifier_problems(authority: x509.Certificate) -> Iterator[str]:
    for each in extensions(authority):
        if each.critical and isinstance(each.value, x509.CertificatePolicies):
            qualified = [one.policy_identifier for one in each.value if one.policy_qualifiers]
            if policies := ", ".join(oid.dotted_string for oid in qualified if oid != _ANY):
                yield (
                    f"has critical Certificate Policies with a qualifier, such as a CPS address ({policies}); "
                    "have it signed with certificatePolicies not critical"
                )


def _valid(
    authority: x509.Certificate, expected: set[x509.ObjectIdentifier], *, honours_any: bool
) -> set[x509.ObjectIdentifier]:
    own = {each.policy_identifier for each in extension(authority, x509.CertificatePolicies) or ()}
    named = own - {_ANY} if _ANY in expected else own & expected
    return named | expected if honours_any and _ANY in own else named


def _mapped(
    valid: set[x509.ObjectIdentifier], mappings: Sequence[_Mapping], *, is_allowed: bool
) -> set[x509.ObjectIdentifier]:
    new = {each.subject_policy for each in mappings if is_allowed and each.issuer_policy in valid}
    return valid - {each.issuer_policy for each in mappings} | new


def _mappings(authority: x509.Certificate) -> list[_Mapping]:
    """Return the Policy Mappings, which cryptography leaves as DER. Java ignores a damaged extension."""
    try:
        der = extensions(authority).get_extension_for_oid(ExtensionOID.POLICY_MAPPINGS).value.public_bytes()
        # The decoder reads a list only as a member of a sequence.
        return asn1.decode_der(_Mappings, asn1.encode_der(_Wrapped(content=asn1.decode_der(asn1.TLV, der)))).content
    except x509.ExtensionNotFound, ValueError:
        return []
