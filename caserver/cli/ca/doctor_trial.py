"""``caserver doctor -tls -trial``: find out whether a program without a workload agent would accept ML-DSA."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec.json import decode

from caserver.cli.calls import routes
from caserver.cli.frame.failures import ActionFailed, Phrase
from caserver.client.post_quantum.programs import Shake, verdict_of_program
from caserver.pki.checks import Check
from caserver.pki.post_quantum.library import own_library
from caserver.pki.post_quantum.parameters import KNOWN_VERSIONS, library_remedy
from caserver.pki.post_quantum.trial import DOUBTS, REFUSALS, UNTRIED, Trial, TrialAnswer, Verdict

if TYPE_CHECKING:
    from caserver.cli.calls.api import API
    from caserver.client.probe import Handshake
    from caserver.common.text.fields import Secret

_NAME = "trial"
_FAILURE = Phrase("Error making the chains of the trial")
WARNINGS = tuple(Check("not tried", problem, remedy, is_warning=True) for problem, remedy in UNTRIED.values())


def fetch_trial(api: API, root: str, leaf: str) -> Trial:
    """Let the leader make expired chains with these parameter sets; an empty ``leaf`` stands for P-256."""
    answer = api.send(_FAILURE, routes.PUT_CA_TRIAL, query={"root": root} | ({"leaf": leaf} if leaf else {}))
    if (trial := decode(answer.body, type=TrialAnswer).trial) is None:
        raise ActionFailed(_FAILURE, "the server has answered without them")
    return trial


def check_trial(shake: Shake, trial: Trial, address: str, explain: Callable[[OSError, str], Check]) -> Check:
    """Present the chains to a program. Only a refusal or a failed connection fails the check; ``explain`` describes the latter."""
    seen: list[Handshake] = []

    def noting(chain: str, key: Secret) -> Handshake:
        seen.append(shake(chain, key))
        return seen[-1]

    verdict = verdict_of_program(noting, trial)
    leaves = "".join(f" and {each.key_type} leaves" for each in trial.leaves if each.key_type)
    subject = f"chains with an {trial.root} root{leaves}"
    if verdict is Verdict.ACCEPTS:
        return Check(_NAME, f"{address} accepts {subject}")
    if verdict is Verdict.OLD_LIBRARY:  # ours, so it says nothing about the program
        problem = f"{address} is unchecked: this command has {own_library().version}, which cannot present the chain"
        return Check(_NAME, problem, library_remedy(own_library().version), is_warning=True)
    if verdict in REFUSALS:
        is_unoffered = verdict is Verdict.NOT_OFFERED
        hint = ", or add this algorithm to its signature algorithms" if is_unoffered else ""
        problem = f"{address} refuses {subject}" + ("" if verdict is Verdict.REFUSES else f": {REFUSALS[verdict]}")
        return Check(_NAME, problem, f"upgrade the program{hint}. {KNOWN_VERSIONS}")
    if verdict is Verdict.NO_REQUEST:
        remedy = f"try a port that verifies clients, or look up its TLS library. {KNOWN_VERSIONS}"
        return Check(_NAME, f"{address} is unchecked: {DOUBTS[verdict]}", remedy, is_warning=True)
    error = seen[-1].error if seen else None
    failure = explain(error or OSError("no readable answer"), address)
    return Check(_NAME, f"{address} is unchecked: {failure.result}", failure.remedy)
