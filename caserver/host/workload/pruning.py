"""Decides whether a change of the partners' roots is worth the restart of a program."""

from __future__ import annotations

from cryptography import x509

from caserver.client.leaf import Foreign


def needs_restart(before: Foreign, after: Foreign, now: float) -> bool:
    """Return whether a program that keeps the roots ``before`` would accept other peers than with those ``after``.

    SPIRE removes an expired root every day. OpenSSL and Go refuse such a root anyway, so its removal needs no restart. The last
    root of a partner always does, because a wrong clock must not keep a removed partner trusted.
    """
    old, new = ({each.trust_domain: set(each.roots) for each in part if each.roots} for part in (before, after))
    if old.keys() != new.keys() or any(new[name] - old[name] for name in new):
        return True
    gone = (der for name in old for der in old[name] - new[name])
    return any(x509.load_der_x509_certificate(der).not_valid_after_utc.timestamp() >= now for der in gone)
