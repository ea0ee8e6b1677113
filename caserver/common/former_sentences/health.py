"""Derives the values of problems, expiries and checks from the sentences of release 0.4.0 and older."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from caserver.common.problems import Advice, Details, ExpiryKind

if TYPE_CHECKING:
    from caserver.common.answers.chains import ChainCheck
    from caserver.common.answers.holders import Straggler
    from caserver.common.answers.servers import Degradation

_SUBJECTS = {"RootDistrusted": r"withdraw (\S+)$", "CleanupOwed": r"\bcleanup (\S+) failed"}
_WITH_COMMAND = {"NotListed", "RevocationUnfinished", "RootDistrusted", "CANotYetValid", "RotatedInFuture"}
_KINDS = (  # the first match counts
    ("HTTPS certificate ", ExpiryKind.HTTPS),
    ("Former root ", ExpiryKind.FORMER_ROOT),
    ("Root .*, cross-signed by ", ExpiryKind.CROSS_SIGNED),
    ("Root ", ExpiryKind.ROOT),
    ("Intermediate ", ExpiryKind.INTERMEDIATE),
    (r"\S+ token$", ExpiryKind.TOKEN),
)
_FETCH_ROOTS = "let them fetch /v1/connect/ca/roots again, or restart them"


def details_in(code: str, reason: str) -> Details:
    """Return the values in the reason of a problem."""
    subject = re.search(_SUBJECTS[code], reason) if code in _SUBJECTS else None
    _, has_command, command = reason.rpartition("run: ")
    if code not in _WITH_COMMAND or not has_command or ";" in command or "FILE" in command:
        command = ""
    return Details(subject[1] if subject else "", command)


def read_details(problem: Degradation) -> Details:
    """Return the details of a problem in the answer of any release."""
    if "Subject" in problem or "Command" in problem:
        return Details(problem.get("Subject", ""), problem.get("Command", ""))
    return details_in(problem["Code"], problem["Reason"])


def advice_in(warning: str) -> Advice:
    """Return the parts of a warning about the SPIFFE bundle, or about the issuer of JWT-SVIDs."""
    problem, _, remedy = warning.partition("; ")
    return Advice(problem, remedy)


def expiry_kind(subject: str) -> str:
    """Return the kind of an event of the forecast; empty if it is unknown."""
    return next((kind.value for pattern, kind in _KINDS if re.match(pattern, subject)), "")


def chains_code(answer: ChainCheck) -> str:
    """Return the code of a check of the chains; empty if an older server has only given a severity."""
    return answer.get("Code", "FormerRootsUnreached" if answer["Remedy"] == _FETCH_ROOTS else "")


def partner_domain(holder: Straggler) -> str:
    """Return the trust domain of a partner that is behind, in the answer of any release."""
    return holder.get("Partner") or holder["Holder"].removeprefix("partner ")
