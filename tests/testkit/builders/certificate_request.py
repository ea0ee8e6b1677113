"""The message in which a TLS server asks for a client certificate."""

from caserver.pki.certificates import load_certificate


def _sized(content, size=2):
    return len(content).to_bytes(size) + content


def asking_for(*pems, version="1.3"):
    """Return a CertificateRequest that names these CAs."""
    names = _sized(b"".join(_sized(load_certificate(each).subject.public_bytes()) for each in pems))
    schemes = _sized(b"\4\3")
    if version == "1.2":
        return b"\r" + _sized(_sized(b"\1\x40", 1) + schemes + names, 3)
    return b"\r" + _sized(b"\0" + _sized(b"\0\r" + _sized(schemes) + b"\0\x2f" + _sized(names)), 3)
