"""Tells IP addresses from names."""

import ipaddress


def is_ip(text: str) -> bool:
    """Return whether ``text`` is an IP address."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True
