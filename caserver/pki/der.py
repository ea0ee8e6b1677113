"""Splits and joins DER, for the parts of a certificate or CSR that ``cryptography`` does not show."""

from __future__ import annotations

ELEMENTS_MAX = 128  # in one sequence, such as extensions or the names of a SAN
SEQUENCE = 0x30  # its tag
_LONG_FORM = 0x80  # in the first byte of a length


def elements(der: bytes) -> list[tuple[int, bytes]]:
    """Return tag and content of each DER element; ValueError if one is truncated or there are too many."""
    found: list[tuple[int, bytes]] = []
    at = 0
    while at < len(der):
        tag, size, at = der[at], int.from_bytes(der[at + 1 : at + 2]), at + 2
        if size & _LONG_FORM:
            more = size - _LONG_FORM
            size, at = int.from_bytes(der[at : at + more]), at + more
        found.append((tag, der[at : at + size]))
        at += size
        if at > len(der) or len(found) > ELEMENTS_MAX:
            raise ValueError("truncated, or too many elements")
    return found


def sequence(der: bytes) -> list[tuple[int, bytes]]:
    """Return the elements of the single SEQUENCE in ``der``."""
    ((tag, content),) = elements(der)
    if tag != SEQUENCE:
        raise ValueError("not a SEQUENCE")
    return elements(content)


def header(tag: int, size: int) -> bytes:
    """Encode the tag and the length of an element."""
    if size < _LONG_FORM:
        return bytes((tag, size))
    encoded = size.to_bytes((size.bit_length() + 7) // 8, "big")
    return bytes((tag, _LONG_FORM | len(encoded))) + encoded


def element(tag: int, content: bytes) -> bytes:
    """Encode one element."""
    return header(tag, len(content)) + content
