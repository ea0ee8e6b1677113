"""Find out by handshakes whether a running program would accept the chains of a trial.

All leaves of a trial have expired, so the evidence is the difference between the answers of a program:

* If it answers an ML-DSA chain in another way than the control, it refuses that chain.
* If a copy with a wrong signature gets a refusal of its own, the program has verified ML-DSA.
* Otherwise its answers say nothing. nginx, for example, refuses a client only after its request, and Go looks at the expiry
  first. Then the algorithms that the program offers in its handshake decide.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable

from cryptography import x509

from caserver.client.probe import Handshake, UnusableIdentity
from caserver.common.text.fields import Secret
from caserver.pki.certificates import all_to_pem, read_all, read_first, uri_sans
from caserver.pki.peer_roots import with_wrong_signature
from caserver.pki.post_quantum.parameters import SETS
from caserver.pki.post_quantum.trial import Trial, TrialLeaf, Verdict, offered_schemes

Shake = Callable[[str, Secret], Handshake]  # presents a chain with its key, and waits for a refusal
_ATTEMPTS = 3  # a program that reloads just now hangs up, but only once
_HUNG_UP = "hung up"


def verdict_of_program(shake: Shake, trial: Trial, spiffe_id: str = "") -> Verdict:
    """Return the verdict for the program behind ``shake``. With ``spiffe_id``, it must have a leaf with this ID.

    Only evidence leads to ``ACCEPTS``: a wrong one would let a rotation cut the program off.
    """
    try:
        first = _shaken(shake, trial.control)
        if spiffe_id and uri_sans(read_first(first.chain)) != (spiffe_id,):
            return Verdict.NO_HANDSHAKE
        if not first.request:
            return Verdict.NO_REQUEST
        verdicts = (_verdict(shake, trial.root, each, first) for each in trial.leaves)
        return next((each for each in verdicts if each is not Verdict.ACCEPTS), Verdict.ACCEPTS)
    except UnusableIdentity:
        return Verdict.OLD_LIBRARY
    except OSError, ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return Verdict.NO_HANDSHAKE


def _verdict(shake: Shake, root: str, leaf: TrialLeaf, control: Handshake) -> Verdict:
    # Without this offer, a client does not even send its leaf.
    if leaf.key_type and SETS[leaf.key_type].scheme not in offered_schemes(control.request, for_certificates=False):
        return Verdict.NOT_OFFERED
    answer = _answer(_shaken(shake, leaf))
    if answer != _answer(control):
        return Verdict.REFUSES
    if SETS[root].scheme in offered_schemes(control.request, for_certificates=True):
        return Verdict.ACCEPTS
    first, *rest = read_all(leaf.chain)
    forged = TrialLeaf(leaf.key_type, all_to_pem((with_wrong_signature(first), *rest)), leaf.key)
    if (objection := _answer(_shaken(shake, forged))) == answer:
        return Verdict.NOT_OFFERED
    if answer:
        is_missing = objection in {"", _HUNG_UP}  # the same refusal may have come late, or been lost
        return Verdict.NO_HANDSHAKE if is_missing else Verdict.ACCEPTS
    # A program that has stalled is silent, too. So its silence counts only if it repeats.
    return Verdict.REFUSES if _answer(_shaken(shake, leaf)) else Verdict.ACCEPTS


def _shaken(shake: Shake, leaf: TrialLeaf) -> Handshake:
    """Return a handshake in which the program has seen this leaf; OSError if there is none."""
    found = Handshake()
    for _ in range(_ATTEMPTS):
        found = shake(leaf.chain, Secret(leaf.key))
        if found.chain and not found.has_hung_up:
            break
    if not found.chain:
        raise found.error or ConnectionError("it shows no certificate")
    return found


def _answer(handshake: Handshake) -> str:
    """Return the alert of a program; empty if it has let the connection stand. OSError after a timeout or our own error."""
    if handshake.has_hung_up:
        return _HUNG_UP
    if handshake.error is None:
        return ""
    if isinstance(handshake.error, ssl.SSLError) and "ALERT" in (reason := str(handshake.error.reason)):
        return reason
    raise handshake.error
