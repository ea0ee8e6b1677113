"""The problem and the remedy of a finding, with the names of its holder in each command. A Secret has words of its own, which name its slowest pod."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from caserver.common.joining_again import end_shared_key
from caserver.common.text.quoting import first_few
from caserver.pki.effect_report import Obstacle
from caserver.pki.granted_names import is_address
from caserver.remedies import Remedy, outside, run, wait
from caserver.server.holders.deleted import has_service
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.identity import SIGNER_OF, UNKNOWN, Kind, read_holder, short_id
from caserver.server.holders.pods import RESTARTED
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import AWAIT, FAILURES, WORDS, Reason
from caserver.server.state.stored.login import Host
from caserver.server.state.views.contacts import is_shared

_LOG = "the log of the signer has the error"
_START = "check that the signer runs and has a valid token; if it runs, its log has the cause and the remedy"
_UNSEEN = (
    "the Secret is written, but no check has seen the roots in {pod}",
    "a check needs an open port that asks for client certificates; if the program does not reload the Secret, {restart}",
)
_UNLISTED = f"check that the signer reaches Kubernetes, and has its Role in each namespace; {_LOG}"
_OF_SECRETS: Mapping[str, tuple[str, str]] = {
    Obstacle.WRITE_FAILED: (
        "the signer cannot write the Secret",
        "read the log of the signer, and let no other program write the Secret",
    ),
    Obstacle.NOT_LOADED: (
        "{pod} has not loaded the Secret",
        (
            "let the program reload it from a mount without subPath, and keep it out of variables and init containers, whose copies "
            "never change; otherwise, for each change of the Secret, {restart}. If the pod uses another Secret, correct check. "
            "If it hangs in Terminating on a dead node, delete that Node"
        ),
    ),
    Obstacle.CHECK_FAILED: (
        "the signer cannot check {pod}",
        f"check that the pod answers with TLS, and that no NetworkPolicy blocks the signer; {_LOG}",
    ),
    Obstacle.WRONG_CLOCK: ("its new leaf is invalid by the clock of the signer", "set the clock of its node right"),
    Obstacle.NO_LEAF: (
        "the signer's order of a new leaf fails",
        f"it tries again by itself; if that lasts, check that its token allows the service; {_LOG}",
    ),
    Reason.SILENT: ("its signer has not confirmed the change", _START),
    Reason.NO_TOKEN: (
        "its signer runs, but the servers refuse it",
        f"check that it has a valid token, and the right time; {_LOG}",
    ),
    Reason.AWAY: ("its signer is out of contact, and its pods may still run", _START),
    Reason.DENIED: ("its service is denied, so it gets no new leaf", "remove the service from the signer"),
    Reason.REMOVED: (
        "the signer no longer keeps this service in the Secret",
        "if the Secret still has it, delete the Secret, and stop its pods",
    ),
    Reason.PORT_CLOSED: (
        "the Secret is written, but the Service or port in check does not exist, or is closed at {pod}",
        "correct check, or the program",
    ),
    Reason.WRITTEN: _UNSEEN,
    Reason.DELIVERED: _UNSEEN,
}
_ABSENT = frozenset({Reason.SILENT, Reason.NO_NEW_LEAF, Reason.ENDED, Reason.AWAY})
_NOTICED = 60  # seconds after which a stopped agent no longer counts as connected, and can be dismissed
_LOST = "a restore has dropped its host, so its agent cannot log in"
_JOIN = outside(
    "join the machine again, unless it is gone or was revoked: create a join string for all its services with `caserver invite`, and give "
    "that to `caserver install` on the machine"
)
_BY_HAND = (
    "it was fetched by hand",
    outside("if a program uses that leaf, fetch it and the roots again, with the same token"),
)
_OF_PODS = "no server knows who has this leaf, so it may belong to a pod"
_OF_UNKNOWN = (
    "a server has lost the record of who fetched this leaf",
    outside(
        "if a program uses a leaf of this service that was fetched by hand, fetch it again, together with the roots"
    ),
)

# A signer has its name from the UID of its namespace. Only the operator can tell its successor from that of another cluster.
_SIGNER_HAS_ENDED = (
    "only if the signer and the pods of ALL its Secrets are gone for good, or if a new signer in the same Kubernetes "
    "cluster keeps them all, as after the signer's namespace was created again"
)
_WAS_LAST = "only if the signer has no Secret left"  # then no signer reports that the Secret has ended
_RETIRE = outside("remove the Secret from the values of the chart or the settings of the signer, and apply that")
_FOR_GOOD = "only if the service has ended for good"  # a deleted host must join again


def words_of(finding: FullFinding, host: Host | None = None) -> tuple[str, Remedy]:
    """Return the problem and the remedy. With the ``host`` of the holder, the remedy can name its other services."""
    dismissal = run("holders dismiss", short_id(finding.holder, finding.host_id))
    if read_holder(finding.holder).kind is Kind.HOST and not finding.host_id:
        return _LOST, _JOIN.otherwise(dismissal, "only if it is gone for good, or if it is still listed after its join")
    if finding.is_fetched_once:
        return _of_single_fetch(finding)
    if finding.holder == UNKNOWN.text and not finding.presence:
        return _OF_PODS, outside("restart the pods of this service").then(dismissal)
    problem, remedy = _words(finding)
    if finding.reason in {Reason.DENIED, Reason.NO_GRANT}:
        return _of_refused_service(finding, host, problem, remedy)
    if finding.reason == Reason.OTHER_TOKEN:
        same = dismissal.given("if that agent is the same and is listed as current")
        return problem, same.otherwise(remedy, "if it is another agent")
    if finding.is_secret:
        remedy = _with_end_of_secret(finding, remedy, dismissal)
        dismissal = _dismiss_signer(finding.holder)
    return problem, _of_absence(finding, host, remedy, dismissal)


def refusal_of(secret: FullFinding) -> tuple[str, Remedy]:
    """Return why a Secret cannot be dismissed alone, in words that continue its name, and the remedy."""
    of_signer = _dismiss_signer(secret.holder)
    if secret.presence != Presence.CONNECTED:
        start = outside("start the signer without this Secret").first()
        return "is a Secret whose signer is out of contact", start.otherwise(of_signer, _SIGNER_HAS_ENDED)
    if secret.reason == Reason.REMOVED:
        deletion = outside(f"delete the Secret, and stop its pods; the list then drops {secret.holder} by itself")
        return "is a Secret that still exists in Kubernetes", deletion
    return "is a Secret that its signer still has", _RETIRE.first().otherwise(of_signer, _WAS_LAST)


def _dismiss_signer(secret: str) -> Remedy:
    """Return the command that dismisses the signer of the holder with this name, with all its Secrets."""
    return run("holders dismiss", SIGNER_OF + short_id(secret, ""))


def _with_end_of_secret(finding: FullFinding, remedy: Remedy, dismissal: Remedy) -> Remedy:
    """Add the steps for a Secret that is gone. Its signer has no rights there any more, so only an operator can say so."""
    if finding.reason == Reason.REMOVED and finding.presence != Presence.CONNECTED:
        return remedy.then(dismissal)
    if finding.reason != Obstacle.WRITE_FAILED:
        return remedy
    return (
        remedy.otherwise(outside("apply the chart again"), "if its namespace is new")
        .otherwise(_RETIRE.then(dismissal), "if the namespace is gone")
        .otherwise(_dismiss_signer(finding.holder), _WAS_LAST)
    )


def is_dropped(finding: FullFinding, host: Host | None) -> bool:
    """Return whether an agent has dropped a service that has missed no change yet, and that its host, if any, still has."""
    if finding.reason != Reason.REMOVED or finding.is_secret or finding.is_behind:
        return False
    return host is None or has_service(host, finding.service)


def dropped_remedy(finding: FullFinding, host: Host | None) -> Remedy:
    """Return the remedy for a service that no agent of its holder serves. It may take the service from the host."""
    serve = outside("let an agent serve it again").given(
        "if the program still runs and no other agent writes its files"
    )
    ending = outside("nothing is needed, and it is listed only until its leaf expires")
    if host and finding.service in host.services and len(host.services) > 1:
        others = (f"-service={service}" for service in host.services if service != finding.service)
        ending = run("hosts update", host.name or host.id, *others)
    return serve.otherwise(ending, "if the service has ended there")


def _of_absence(finding: FullFinding, host: Host | None, remedy: Remedy, dismissal: Remedy) -> Remedy:
    """Return the remedy for a holder that is silent or out of contact; for any other, the given one."""
    is_connected = finding.presence == Presence.CONNECTED  # the leader refuses to dismiss it, unless it has no token
    if host and is_shared(host) and finding.reason in _ABSENT and not is_connected:  # it may run as another host
        remedy = end_shared_key(host.name or host.id, host.services, *_leaf_names(host), has_jwt=bool(host.principal))
    elif finding.reason == Reason.NO_TOKEN or (finding.reason in _ABSENT and not is_connected):
        # An agent that has since joined as a host, or that has another state file, has another name.
        has_token = read_holder(finding.holder).kind is Kind.TOKEN
        moved = " or its agent is listed as current under another name" if has_token else ""
        # A dismissal concerns every service under that ID.
        has_ended = f"only if the holder with all its services is gone for good{moved}"
        remedy = remedy.otherwise(dismissal, _SIGNER_HAS_ENDED if finding.is_secret else has_ended)
    elif finding.reason == Reason.SILENT:
        sender = "signer" if finding.is_secret else "agent"
        remedy = outside(
            f"read the log of its {sender}, which is connected; if the log has no error, restart the {sender}"
        )
    return remedy


def _of_refused_service(finding: FullFinding, host: Host | None, problem: str, remedy: Remedy) -> tuple[str, Remedy]:
    if finding.reason == Reason.DENIED:
        allow = run("services allow --" if finding.service.startswith("-") else "services allow", finding.service)
        remedy = _end_of_service(finding, host, remedy)
        remedy = remedy.otherwise(allow, "only if the service may run again")
    elif finding.host_id:
        remedy = _end_of_service(finding, host, remedy)
        remedy = remedy.otherwise(_grant(finding, host), "only if the host may have this service")
        if host:
            problem += f" (it has {first_few([*host.services])})"
            remedy = (
                outside("correct the name in its agent")
                .given("if the name is mistyped")
                .otherwise(remedy, remedy.steps[0].condition or "if the service has ended")
            )
    else:
        problem, remedy = _of_lost_permission(finding)
    return problem, remedy


def _of_lost_permission(finding: FullFinding) -> tuple[str, Remedy]:
    """Word a service that a token no longer allows, as after the deletion of a policy."""
    token = read_holder(finding.holder).account
    grant = run("tokens update", token, f"-append-service-identity={finding.service}")
    grant = grant.given("if the token should have this service").otherwise(outside("correct the policy that denies it"))
    sender = "signer" if finding.is_secret else "agent"
    ending = outside(f"remove it from its {sender}, or stop that {sender} if it has no other")
    return "its token lacks service:write for this service, so it gets no new leaf", grant.otherwise(
        ending, "if the service has ended"
    )


def _of_single_fetch(finding: FullFinding) -> tuple[str, Remedy]:
    if finding.reason == Reason.ENDED:
        return WORDS[Reason.ENDED]
    return _OF_UNKNOWN if finding.holder == UNKNOWN.text else _BY_HAND


def _words(finding: FullFinding) -> tuple[str, Remedy]:
    if finding.reason == Reason.SILENT and finding.presence == Presence.AWAY:
        finding = replace(finding, reason=Reason.AWAY)
    problem, remedy = _of_secret(finding) or WORDS.get(finding.reason, WORDS[Reason.OTHER])
    if finding.reason in _ABSENT and finding.last_failure in FAILURES:  # its next start would fail in the same way
        failure, repair = _words(replace(finding, reason=finding.last_failure))
        # The failure of a Secret does not keep its signer from starting, which then reports it again.
        return f"{problem}; by its last report, {failure}", remedy if finding.is_secret else repair.then(remedy)
    return problem, remedy


def _leaf_names(host: Host) -> tuple[list[str], list[str]]:
    """Return the DNS names and the addresses of a host, each as SERVICE=NAME."""
    dns_names, addresses = (
        [f"{each.service}={each.name}" for each in host.claims or () if is_address(each.name) == wanted]
        for wanted in (False, True)
    )
    return dns_names, addresses


def _end_of_service(finding: FullFinding, host: Host | None, removal: Remedy) -> Remedy:
    """An agent refuses to start without a service, so its last service ends only together with the holder."""
    if finding.is_secret or not (finding.host_id or finding.presence):  # a Secret or a pod has no agent
        return removal
    if finding.host_id:
        end = run("hosts delete", (host and host.name) or finding.host_id)
    else:
        end = wait(_NOTICED, until="the servers show it as offline").then(
            run("holders dismiss", short_id(finding.holder, finding.host_id))
        )
    if host and set(host.services) == {finding.service}:
        return outside("stop its agent, because the host has no other service").then(end).given(_FOR_GOOD)
    return removal.otherwise(outside("stop the agent").then(end), f"{_FOR_GOOD} and the agent has no other service")


def _grant(finding: FullFinding, host: Host | None) -> Remedy:
    """The new list replaces the former one, so a command with only the missing service would break the others."""
    if host is None:
        return run("hosts read", finding.host_id, to="see the command that grants it")
    services = dict.fromkeys((*host.services, finding.service))
    return run("hosts update", host.id, *(f"-service={service}" for service in services))


def _of_secret(finding: FullFinding) -> tuple[str, Remedy] | None:
    if finding.is_secret and finding.reason == Obstacle.LOADING:
        return "kubelets and programs get time to load the Secret", AWAIT
    if not (finding.is_secret and finding.reason in _OF_SECRETS):
        return None
    problem, remedy = _OF_SECRETS[finding.reason]
    if finding.reason == Obstacle.CHECK_FAILED and not finding.pod:
        remedy = _UNLISTED
    pod = f"the pod {finding.pod}" if finding.pod else "its pods"
    return problem.format(pod=pod), outside(remedy.format(restart=_restart(finding, pod)))


def _restart(finding: FullFinding, pod: str) -> str:
    """Return how to restart a pod with its init containers. Any caller can name a pod, so no command deletes one."""
    kind = finding.workload.partition("/")[0]
    if kind == "job":
        return f"let {pod} finish, or delete it"
    if not finding.pod or kind not in RESTARTED:
        return f"replace {pod}"
    return f"run `kubectl -n {finding.pod.partition('/')[0]} rollout restart {finding.workload}`"
