"""DNS names and IP addresses that operators grant, and their limits. Each has one spelling, so that equal names are equal texts."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address

from cryptography import x509

from caserver.common.text.quoting import printable
from caserver.errors import InvalidRequest
from caserver.pki.certificates import extension
from caserver.pki.dns_names import is_dns_name

SERVICE_NAMES_MAX = 32  # with addresses; a Service of Kubernetes has four usual spellings
HOST_NAMES_MAX = 8  # for each service of a host; the names of all its services share one command of the log
# Characters in all names of one owner: eight of the longest. With more, the longest chain of ML-DSA would exceed the 32 KiB
# that Java accepts in a handshake message.
NAMES_LENGTH_MAX = 2024
_SHOWN_MAX = 100  # characters of a name in a message


def read_dns_name(text: str) -> str:
    """Return a DNS name in lower case, without a final dot; InvalidRequest."""
    name = text.strip().lower().removesuffix(".")
    if "*" in name:
        remedy = "a wildcard would cover the names of others, so give each name"
    elif not text.isascii():
        remedy = "write an international name in its form with xn--"
    elif is_address(name):
        remedy = "give no port or scheme, and no number as the last label; give an IP address with -ip (IPAddresses)"
    elif not is_dns_name(name):
        remedy = "use letters, digits and inner hyphens, at most 63 between two dots and 253 in all"
    elif not all(map(_is_decodable, name.split("."))):
        remedy = "a label that begins with xn-- must be Punycode"
    else:
        return name
    raise InvalidRequest(f'the DNS name "{printable(text[:_SHOWN_MAX])}" is not valid; {remedy}')


def read_address(text: str) -> str:
    """Return an IP address in its shortest form; InvalidRequest. Go takes ``::ffff:192.0.2.1`` for ``192.0.2.1``."""
    fault = f'the IP address "{printable(text[:_SHOWN_MAX])}" is not valid'
    try:
        address = ip_address(text.strip().removeprefix("[").removesuffix("]"))
    except ValueError:
        raise InvalidRequest(
            f"{fault}; give one address without port or prefix, or a name with -dns (DNSNames)"
        ) from None
    address = getattr(address, "ipv4_mapped", None) or address
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise InvalidRequest(f"{fault}; give the address that clients connect to, without a zone")
    return str(address)


def is_address(name: str) -> bool:
    """Return whether a granted name is an IP address. No DNS name ends with a number."""
    return ":" in name or name.rpartition(".")[2].isdigit()


def by_kind(names: Iterable[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the DNS names, and the IP addresses."""
    found = tuple(names)
    return tuple(each for each in found if not is_address(each)), tuple(filter(is_address, found))


def general_name(name: str) -> x509.GeneralName:
    """Return a granted name as a certificate has it."""
    return x509.IPAddress(ip_address(name)) if is_address(name) else x509.DNSName(name)


def host_names(leaf: x509.Certificate) -> list[str]:
    """Return the DNS names and IP addresses of a leaf."""
    names = extension(leaf, x509.SubjectAlternativeName) or ()
    return [str(each.value) for each in names if isinstance(each, x509.DNSName | x509.IPAddress)]


def _is_decodable(label: str) -> bool:
    if not label.startswith("xn--"):
        return True
    encoded = label.removeprefix("xn--").encode()
    try:
        text = encoded.decode("punycode")
    except UnicodeError:
        return False
    return text.isprintable() and text.encode("punycode") == encoded
