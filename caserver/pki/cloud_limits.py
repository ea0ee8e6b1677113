"""Limits of clouds for the issuer of a JWT, as their own documentation states them."""

GOOGLE_SUBJECT_MAX = 127  # bytes of google.subject; a SPIFFE ID is ASCII
AWS = "AWS asks for an issuer URL without a port; for AWS, give jwt-issuer enable the -url of a proxy on port 443"
ENTRA = "Microsoft Entra supports only RS256; for Entra, run jwt-issuer enable with -algorithm=RS256"


def google(subject: str) -> str:
    """Return the warning about a subject that is too long."""
    return (
        f"Google Cloud accepts subjects of at most {GOOGLE_SUBJECT_MAX} bytes, and {subject} has {len(subject)}; "
        "for Google, map google.subject to a part of assertion.sub"
    )
