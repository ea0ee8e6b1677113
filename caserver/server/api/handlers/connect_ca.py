"""Handlers of ``/v1/connect/ca``: trust bundle, configuration, signing of CSRs, pending cleanups."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.hashes import SHA256
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.net.signs_of_life import DIGEST
from caserver.common.text import forms
from caserver.common.text.fields import Secret
from caserver.errors import (
    CaserverError,
    ConnectDisabled,
    ErrorCode,
    InvalidQuery,
    InvalidRequest,
    NotInitialized,
    Unavailable,
)
from caserver.pki import bundle_list, effect_report
from caserver.pki.certificates import load_certificate
from caserver.pki.csr import MAX_CSR_CHARS
from caserver.pki.java_paths import csr_warnings
from caserver.pki.post_quantum import trial
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import Caller
from caserver.server.api import consent, status
from caserver.server.api.call import Body, Call, NodeView, Reply, json_reply
from caserver.server.api.cas import configuration_cas
from caserver.server.api.contacts import as_connected, asking_for_report, is_unrecognized
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.ca import (
    CSR,
    Cleanups,
    Configuration,
    Forecast,
    Leaf,
    NotSigned,
    Plan,
    Roots,
    Success,
    codes_of,
)
from caserver.server.api.documents.grants import read_ttl
from caserver.server.api.freshness import (
    block,
    fresh_state,
    initialized,
    is_fresh,
    metadata,
    refresh,
    shared,
    with_servers,
)
from caserver.server.api.route import LARGE_BODY_MAX
from caserver.server.holders.identity import ledger_name
from caserver.server.holders.receipt import RELEASE_LEVEL
from caserver.server.holders.reported import takes_reports
from caserver.server.node.to_leader import SlowLeader
from caserver.server.operations.ca import (
    AbandonCleanup,
    ChangeConfiguration,
    DistrustRoot,
    Expiry,
    InstallChain,
    IssuedLeaf,
    LeavesSigned,
    MakeCSR,
    PlannedRequest,
    ReadCertificates,
    ReadCleanups,
    ReadForecast,
    RenewIntermediate,
    RotateRoot,
    ShortenChains,
    SignLeaves,
    Terms,
    UndoRotation,
    WithdrawRoot,
)
from caserver.server.operations.request import Failure, Request
from caserver.server.replication.levels import require_level
from caserver.server.replication.selectors import roots_index
from caserver.server.state.machine.federation_apply import bundles_version
from caserver.server.state.machine.given_roots import stored_given
from caserver.server.state.machine.removals import ROOTS_LEVEL, named_roots
from caserver.server.state.stored.commands import SetCSR
from caserver.server.state.stored.level_numbers import GRANTS_LEVEL, HOLDERS_LEVEL, REMOVALS_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.leaf_contents import grants_version, has_revisions
from caserver.server.state.views.lifecycle import renew_at
from caserver.server.state.views.links import early_end

PEM_TYPE = "application/pem-certificate-chain"  # RFC 8555 9.1
_RETURNED_MAX = 32  # roots in a header


def check_enabled(node: NodeView) -> None:
    """Raise ConnectDisabled if there is no CA, and this server creates none."""
    if not node.serves_ca():
        raise ConnectDisabled


def check_ca(node: NodeView, call: Call) -> None:
    """Refuse the call if this server runs without Connect, or if the call names another datacenter."""
    check_enabled(node)
    call.check_datacenter(node)


def roots_key(state: CAState, *, pretty: bool) -> tuple[object, ...]:
    """Return the cache key of the roots document."""
    return (state.cluster_id, state.roots_index, pretty, *(root.id for root in state.roots))


def roots_body(node: NodeView, state: CAState, *, pretty: bool) -> Body:
    """Return the roots document; it is rendered once for each change of the bundle."""
    key = roots_key(state, pretty=pretty)
    return node.bodies.get(key, lambda: documents.render(Roots.of(state), pretty=pretty))


async def get_roots(node: NodeView, call: Call) -> Reply:
    """Return the trust bundle, which lists the root CA certificates. With ``?pem=true``, return one PEM file.

    The answer has these headers for clients that send CSRs:

    * ``X-Caserver-Datacenter``: the datacenter in their SPIFFE IDs.
    * ``X-Caserver-Reissue-Window``: the seconds over which clients should spread their new leaves after a rotation.
    * ``X-Caserver-Leaf-Domains``, ``X-Caserver-Leaf-Subject``: the domains of ``LeafDNSNames`` and ``LeafCommonName``.
      Renew when they change.
    * ``X-Caserver-Grants`` changes with any grant, without ending a blocking query. Then read
      ``/v1/connect/ca/grants``, and renew each leaf that came with another ``Revision``. It is absent before the first
      grant.
    * ``X-Caserver-Bundles`` changes with any partner or JWT key, and ends a blocking query. Then read
      ``/v1/connect/ca/bundles``.
    * ``X-Caserver-Reports`` is present while the servers take reports. Report again if it differs from the answer to
      your last report.
    * ``X-Caserver-Trial`` is the ID of an open trial of ML-DSA chains. Read ``/v1/connect/ca/trial``, and report a verdict.
    * ``X-Caserver-Level``: the cluster level. ``X-Caserver-Restored``: the index of the latest restore, or 0.
    * ``X-Caserver-Origin`` identifies the CA through rotations and restores. It is ``dev`` with ``-dev``.
    * ``X-Caserver-Https-Ca``: the SHA-256 of each CA in ``/v1/status/https-ca``, if the server has HTTPS.
    * ``X-Caserver-Withdrawn``: the first 8 hex digits of the SHA-256 of each withdrawn root. Of more than 256 roots, it
      has the latest distrusted roots and the latest other roots.
    * ``X-Caserver-Returned``: ``DIGITS=COUNT`` for each root that has returned from a withdrawal.
    * ``X-Caserver-Digest`` changes with the roots, and with each header above except the reissue window.
    * With ``?servers``, ``X-Caserver-Servers`` has the HTTPS address of each server, and ``X-Caserver-Servers-Index``
      the index of this list.

    Signs of life let a client wait for 30 minutes and still notice a hanging server. Add ``longest=30m`` and ``digest``
    to a blocking query, and send ``Connection: caserver-signs``. At least once in each ``wait``, the server then sends
    ``100 Continue`` with a ``Date``. A sign means that the leader has confirmed the server, and that the digest is
    unchanged. The wait lasts up to 1 s longer. There are no signs with ``stale``, with ``consistent``, or with a
    ``wait`` below 5 s.

    A blocking query with a token shows that its holder is connected. A client that reports adds ``?reporter=``.
    If its token is invalid, it gets no signs and no digest, and another ``X-Caserver-Reports``.
    """
    check_ca(node, call)
    call.options.flag("pem")
    call.options.seconds("longest")
    has_roots = _HasRoots(node, call.options.flags.get("digest"), "servers" in call.options.flags)
    reply = _shared_roots(node, call, await newer_roots(node, call, has_roots))
    return asking_for_report(reply) if is_unrecognized(node, call) else reply


@dataclass(frozen=True, slots=True)
class _HasRoots:
    """Tells whether ``?digest=`` is that of the present answer."""

    node: NodeView = field(compare=False)
    digest: str | None
    with_list: bool

    def __call__(self) -> bool:
        key = False, False, self.with_list, False  # the form of the body does not change the digest
        return shared(self.node, self.node.log.state, key, _roots_reply).headers[DIGEST] == self.digest


def ready_roots(node: NodeView, call: Call) -> Reply | None:
    """Return the reply of ``get_roots`` if it would not wait."""
    state = roots_now(node, call) if is_fresh(node, call.options) else None  # in this order: Raft has its own thread
    return None if state is None else _shared_roots(node, call, state)


def roots_now(node: NodeView, call: Call) -> CAState | None:
    """Return this server's state if it has roots for which the caller need not wait; fails like ``check_ca``."""
    check_ca(node, call)
    state, options = node.log.state, call.options
    if options.index and options.index >= with_servers(node, options, roots_index)(state, node.log.leadership):
        return None
    return None if state.active_root is None else state


async def newer_roots(node: NodeView, call: Call, is_same: Callable[[], bool] | None = None) -> CAState:
    """Return this server's fresh state after the wait of a blocking query, and once it has roots."""
    async with as_connected(node, call):
        is_same = None if is_unrecognized(node, call) else is_same
        has_waited = await block(node, call, with_servers(node, call.options, roots_index), is_same)
    if not has_waited:
        await refresh(node, call.options)
    state = node.log.state
    return await initialized(node, call) if state.active_root is None else state


def _shared_roots(node: NodeView, call: Call, state: CAState) -> Reply:
    options = call.options
    as_pem = "pem" in options.flags and options.flag("pem")
    key = (as_pem, options.pretty, "servers" in options.flags, options.stale)
    return shared(node, state, key, _roots_reply)


def _roots_reply(node: NodeView, state: CAState, key: tuple[bool, bool, bool, bool]) -> Reply:
    as_pem, pretty, with_list, stale = key
    facts = _signing_facts(node, state)
    if with_list:
        facts["X-Caserver-Servers"] = ",".join(https_servers(node))
        facts["X-Caserver-Servers-Index"] = str(node.log.leadership.list_index)
    # The window changes with the size of the fleet, and matters only together with another change.
    digested = ascii((roots_key(state, pretty=False), facts | {"X-Caserver-Reissue-Window": ""}))
    facts[DIGEST] = sha256(digested.encode()).hexdigest()[:16]
    headers = metadata(node, state.roots_index, stale=stale) | facts
    if as_pem:
        body = node.bodies.get(("pem", *roots_key(state, pretty=False)), lambda: documents.pem_bundle(state))
        return Reply(body, headers, content_type=PEM_TYPE)
    return Reply(roots_body(node, state, pretty=pretty or node.settings().dev), headers)


def https_servers(node: NodeView) -> tuple[str, ...]:
    """Return host and port of HTTPS at the servers that are listed now."""
    leadership = node.log.leadership
    known = leadership.addresses
    return node.settings().https_servers([known[each].host for each in leadership.servers if each in known])


def _signing_facts(node: NodeView, state: CAState) -> dict[str, str]:
    """Return the headers for clients that have their own keys certified."""
    domains, subject = ((), "") if state.configuration is None else state.configuration.stored.effective.naming
    returned = [f"{_short_name(each.pem)}={each.returns}" for each in stored_given(state) if each.returns]
    past = {
        "X-Caserver-Withdrawn": ",".join(_short_name(each.pem) for each in named_roots(state)),
        **({"X-Caserver-Returned": ",".join(returned[-_RETURNED_MAX:])} if returned else {}),
        "X-Caserver-Restored": str(state.restored_index),
    }
    return {
        "X-Caserver-Datacenter": node.settings().datacenter,
        "X-Caserver-Reissue-Window": str(math.ceil(node.receipts.window(state))),
        "X-Caserver-Leaf-Domains": ",".join(domains),
        **({"X-Caserver-Leaf-Subject": subject} if subject else {}),
        **({"X-Caserver-Grants": grants_version(state)} if has_revisions(state) and state.roots else {}),
        **({bundle_list.HEADER: version} if (version := bundles_version(state)) else {}),
        **report_header(node, state),
        **({trial.HEADER: state.trial} if state.trial else {}),
        "X-Caserver-Level": str(state.level),
        "X-Caserver-Origin": "dev" if node.settings().dev else node.gate.origin(state),
        **({"X-Caserver-Https-Ca": ",".join(node.https_ca.fingerprints)} if node.settings().tls else {}),
        **(past if state.level >= REMOVALS_LEVEL else {}),
    }


def report_header(node: NodeView, state: CAState) -> dict[str, str]:
    """Return the header that asks holders for reports; none while the servers take none. A restore can void reports."""
    if not takes_reports(state, node.log.leadership):
        return {}
    return {effect_report.HEADER: f"{node.receipts.process}.{state.restored_index}"}


@lru_cache(512)
def _short_name(pem: str) -> str:
    """Return the beginning of a root's SHA-256; even 256 of them fit into the 4 KiB that proxies allow for headers."""
    return load_certificate(pem).fingerprint(SHA256()).hex()[:8]


async def get_configuration(node: NodeView, call: Call) -> Reply:
    """Return the configuration of the CA. Secrets are shown as ``<redacted>``."""
    check_ca(node, call)
    state = await fresh_state(node, call)
    if state.configuration is None:  # it exists before the first root does
        state = await initialized(node, call)
    if state.configuration is None:
        raise NotInitialized.yet("the CA is not configured yet")
    return json_reply(node, call, Configuration.of(state.configuration, level=state.level))


async def put_configuration(node: NodeView, call: Call) -> Reply:
    """Replace the whole configuration of the CA. The answer says what has changed, such as a rotated root.

    With ``?cas=``, the answer is 409 unless the configuration still has this ModifyIndex.
    ``?force=true`` rotates even if the handshake proof failed.
    With ``?plan``, only answer what it would do.
    """
    return await _planned(node, call, _configuration_change(call))


async def patch_configuration(node: NodeView, call: Call) -> Reply:
    """Change single settings of the CA. The other settings keep their values."""
    return await _planned(node, call, replace(_configuration_change(call), patch=True))


async def plan_configuration(node: NodeView, call: Call) -> Reply:
    """Say what a new configuration of the CA would do, without changing anything.

    The body is read as for PUT of the configuration, or with ``?patch`` as for PATCH.
    """
    request = _configuration_change(call)
    return await _planned(node, call, replace(request, patch=call.options.flag("patch"), dry_run=True))


async def rotate_root(node: NodeView, call: Call) -> Reply:
    """Rotate the root: replace the active root by a new root with the same settings."""
    options, without = _options(call, "without-cross-signing"), call.options.flag("without-cross-signing")
    return await _planned(node, call, RotateRoot(without_cross_signing=without, **options))


async def make_csr(node: NodeView, call: Call) -> Reply:
    """Return a CSR for an intermediate that your company's CA will sign.

    The CSR stays the same until it is used or discarded.
    """
    check_ca(node, call)
    call.options.only("discard", "subject")
    request = MakeCSR(discard=call.options.flag("discard"), subject=call.options.flags.get("subject", UNSET))
    if request.subject is not UNSET:
        if request.discard:
            raise InvalidRequest("give either subject, which keeps the key of the CSR, or discard, which erases it")
        require_level(node.log.state, node.log.leadership, SetCSR.level, "a subject for the CSR")
    answer = await node.leader.execute(call.writer(node, request), request)
    warnings = csr_warnings(answer.csr) if answer.csr else ()
    return json_reply(node, call, CSR(answer.csr, warnings, codes_of(warnings)))


async def install_chain(node: NodeView, call: Call) -> Reply:
    """Install the intermediate that your company's CA has signed. It signs all leaves from then on.

    The body has the intermediate, every CA above it and the root, as PEM or PKCS#7.
    """
    options = _options(call, "without-cross-signing", "allow-withdrawn-root")
    if call.options.flag("allow-withdrawn-root"):  # an older leader could not read the request
        require_level(node.log.state, node.log.leadership, ROOTS_LEVEL, "the return of a withdrawn root")
        options["allow_withdrawn_root"] = True
    without = call.options.flag("without-cross-signing")
    try:
        text = forms.text_of(call.body)
    except forms.WrongForm as exc:
        raise InvalidRequest(f"the chain is not usable: {exc}") from None
    return await _planned(node, call, InstallChain(chain=text, without_cross_signing=without, **options))


async def renew_intermediate(node: NodeView, call: Call) -> Reply:
    """Replace the intermediate in Vault by a new intermediate under the same root."""
    return await _planned(node, call, RenewIntermediate(**_options(call)))


async def undo_rotation(node: NodeView, call: Call) -> Reply:
    """Undo the last rotation, so that the previous root is active again."""
    return await _planned(node, call, UndoRotation(**_options(call, *consent.PARAMETERS)))


async def distrust_root(node: NodeView, call: Call) -> Reply:
    """Erase the key of a root because it was stolen. If that root is active, a new root replaces it.

    Without ``?root=``, the request means the active root.
    """
    options, root_id = _options(call, "root"), call.options.flags.get("root")
    if root_id == "":  # perhaps an empty variable of a script
        raise InvalidRequest("?root= is empty: give the ID of a root, or leave ?root= out for the active one")
    return await _planned(node, call, DistrustRoot(root_id=root_id or "", **options))


async def withdraw_root(node: NodeView, call: Call) -> Reply:
    """Remove an old root from the trust bundle, so that services reject all leaves of that root.

    The root must not be active. Send the request with ``?shorten`` some seconds earlier; its ``Effect`` is ``nothing``
    if no chain changes. The answer is 429 while partners need more time.
    """
    call.options.only("plan", "root", "shorten")
    root_id = call.options.flags.get("root", "")
    if not root_id:
        raise InvalidRequest("Must specify the root with ?root=; GET /v1/connect/ca/roots lists them")
    step = ShortenChains if call.options.flag("shorten") else WithdrawRoot
    return await _planned(node, call, step(root_id, dry_run=call.options.flag("plan")))


def _options(call: Call, *others: str) -> dict[str, Any]:
    """Return the options of every planned change; ``others`` are those of this one."""
    call.options.only("plan", "cas", "force", *others)
    return _common_options(call)


def _configuration_change(call: Call) -> ChangeConfiguration:
    # Other options are ignored, as by Consul.
    return ChangeConfiguration(body=Secret(documents.writable(call.text)), **_common_options(call))


def _common_options(call: Call) -> dict[str, Any]:
    flag = call.options.flag
    return {"cas": configuration_cas(call), "force": flag("force"), "dry_run": flag("plan")}


async def _planned(node: NodeView, call: Call, request: PlannedRequest | ShortenChains | WithdrawRoot) -> Reply:
    """Execute a planned change and answer with its plan."""
    check_ca(node, call)
    if isinstance(request, ChangeConfiguration | UndoRotation):  # no other change can bring ML-DSA
        request = replace(request, consent=consent.consent_of(node, call))
    caller = call.writer(node, request)
    return json_reply(node, call, Plan.of(await consent.while_awaited(node, call, caller, request)))


async def put_sign(node: NodeView, call: Call) -> Reply:
    """Sign a CSR and return the leaf. The member ``CSRs`` takes a list of up to 100.

    A list gets a list with the status 200. Each item is a leaf, or has ``Error`` and ``Status``.

    A client that reports adds ``?reporter=``. If a host, or a caller with ``?holder=``, omits it, the earlier reports
    of that holder no longer count, because an older workload agent has taken over. A new ``Reporter`` of such a holder
    also replaces a reporter that is not connected, if the first 8 characters of both are equal.
    """
    check_ca(node, call)
    body = documents.decode_sign(call.text)
    if len(body.csr) > LARGE_BODY_MAX:  # escaped in a frame, it could be too large for a leader of an earlier release
        raise InvalidRequest(f"the CSR has {len(body.csr)} characters; the limit is {MAX_CSR_CHARS}")
    caller, holder = call.caller(node), call.holder(node)
    terms = _terms(node, body, ledger_name(holder, _reporter(call)))
    if body.csr:
        leaf = (await node.leaf_requests.sign(caller, body.csr, terms)).leaf
        return _signed_reply(node, call, Leaf.of(leaf), [leaf], holder)
    results = await _sign_list(node, caller, body.csrs, terms)
    leaves = [each for each in results if isinstance(each, IssuedLeaf)]
    return _signed_reply(node, call, [_result(each) for each in results], leaves, holder)


def _reporter(call: Call) -> str:
    """Return the process that will report on the leaves; empty if there is none."""
    name = call.options.flags.get(effect_report.REPORTER)
    if name is not None and not effect_report.ANNOUNCED.fullmatch(name):
        raise InvalidQuery(f"Invalid reporter; use the Reporter of your reports, or {effect_report.TRANSIENT}")
    return name or ""


def _terms(node: NodeView, body: documents.SignRequest, holder: str) -> Terms | UnsetType:
    """Return what the client asks for beside its CSRs, if all servers can read that."""
    state, terms = node.log.state, Terms(body.service, 0 if body.ttl == "0" else read_ttl(body.ttl))
    if terms.service:
        check_service_name(terms.service)
    if terms.service or terms.ttl:
        require_level(state, node.log.leadership, GRANTS_LEVEL, "Service" if terms.service else "TTL")
    if state.level >= HOLDERS_LEVEL:
        return replace(terms, holder=holder)
    return terms if state.level >= GRANTS_LEVEL else UNSET


async def _sign_list(
    node: NodeView, caller: Caller, csrs: tuple[str, ...], terms: Terms | UnsetType
) -> Sequence[IssuedLeaf | Failure]:
    """Return a result for each CSR; raise the errors that concern the whole request."""
    if len(csrs) == 1 and csrs[0]:  # the usual list of a workload agent shares a message with those of others
        signing = node.leaf_requests.sign(caller, csrs[0], terms)
        try:
            return [(await signing).leaf]
        except CaserverError as exc:
            if isinstance(exc, Unavailable | ConnectDisabled | SlowLeader) or exc.code is ErrorCode.UNKNOWN_TOKEN:
                raise
            return [Failure.of(exc)]
    return await signed_together(node, caller, SignLeaves(csrs, terms))


async def signed_together(
    node: NodeView, caller: Caller, request: Request[LeavesSigned]
) -> Sequence[IssuedLeaf | Failure]:
    """Return the results of a list of leaves, which has a message of its own."""
    counted = node.overload.name_of(caller)
    node.overload.enter(counted)
    try:
        return (await node.leader.execute(caller, request)).results
    finally:
        node.overload.leave(counted)


async def release_leaves(node: NodeView, call: Call) -> Reply:
    """Tell the servers that the holder in ``?holder=`` has ended, so that rotations no longer wait for it.

    The leaves of the holder stay valid.
    """
    check_ca(node, call)
    call.options.only("holder")
    if not call.options.flags.get("holder"):
        raise InvalidQuery("Must specify the name with which the caller got its leaves, with ?holder=")
    require_level(node.log.state, node.log.leadership, RELEASE_LEVEL, "the release of leaves")
    holder = call.holder(node)
    await node.receipts.gather()
    node.receipts.release(node.receipts.of_holder(holder))
    return Reply()


def _signed_reply(node: NodeView, call: Call, document: object, leaves: Sequence[IssuedLeaf], holder: str) -> Reply:
    def note(is_sent: bool) -> None:  # noqa: FBT001 - a callback
        if leaves and (reporter := _reporter(call)) not in {"", effect_report.TRANSIENT}:
            node.receipts.presence.note_call(holder, reporter)
        for leaf in leaves:
            node.receipts.note(leaf, holder if is_sent else "")
            if is_sent and effect_report.REPORTER not in call.options.flags:
                node.receipts.void_reports(holder, leaf.service, has_ended=False)

    return replace(json_reply(node, call, document, _renewal(node, leaves)), on_end=note)


def _renewal(node: NodeView, leaves: Sequence[IssuedLeaf]) -> dict[str, str]:
    """Return the header of the leaf that is renewed first."""
    now, jitter = node.clock.now().timestamp(), node.entropy.uniform(0.0, 1.0)
    pauses = []
    for leaf in leaves:
        received, ends = (
            max(now, leaf.not_before),
            early_end(leaf.chain_pem, leaf.not_after),
        )  # this clock may be behind
        pauses.append(renew_at(leaf.not_before, leaf.not_after, jitter, now=received, chain_ends=ends) - received)
    return renew_after(min(pauses)) if pauses else {}


def renew_after(seconds: float) -> dict[str, str]:
    """Return the header that tells a client when to request its next leaf."""
    return {"X-Caserver-Renew-After": str(math.ceil(seconds))}


def _result(result: IssuedLeaf | Failure) -> Leaf | NotSigned:
    return not_signed(result) if isinstance(result, Failure) else Leaf.of(result)


def not_signed(failure: Failure) -> NotSigned:
    """Return the error of one leaf in a list."""
    error = failure.error
    return NotSigned(status.text_of(error), status.status_of(error), error.code.value, dict(error.values))


async def get_forecast(node: NodeView, call: Call) -> Reply:
    """List the certificates and tokens that will expire, and say which of them an operator must replace.

    With ``?stale``, a follower leaves out what only the leader knows: the provider's token, and failures of automatic
    actions.
    """
    check_ca(node, call)
    if call.options.stale:
        found = list(node.expiries())
    else:
        answer = await node.leader.execute(call.caller(node), ReadForecast(consistent=call.options.consistent))
        found = [*answer.expiries, *node.certificates()]
    expiries, unchecked = await with_other_servers(node, found)
    return json_reply(node, call, Forecast.of(expiries, epoch_seconds(node.clock), unchecked=unchecked))


async def with_other_servers(node: NodeView, known: Sequence[Expiry]) -> tuple[list[Expiry], list[str]]:
    """Add the HTTPS certificates of the other servers; also return the servers that have not answered."""
    found = list(known)
    others = sorted(node.log.leadership.peers)
    answers = dict(zip(others, await asyncio.gather(*(_certificates(node, each) for each in others)), strict=True))
    for expiries in answers.values():
        found += expiries or ()
    return found, [name for name, expiries in answers.items() if expiries is None]


async def _certificates(node: NodeView, server: str) -> Sequence[Expiry] | None:
    """Ask another server when its HTTPS certificate expires; None if it does not say."""
    own = Caller(source=node.node_name)  # the other copy of the client's token may be a moment old
    try:
        return (await node.leader.ask(server, own, ReadCertificates())).expiries
    except CaserverError:
        return None


async def get_cleanups(node: NodeView, call: Call) -> Reply:
    """List the keys and issuers that the leader still has to remove from a former provider."""
    check_ca(node, call)
    answer = await node.leader.execute(call.caller(node), ReadCleanups())
    return json_reply(node, call, Cleanups.from_attributes(answer))


async def forget_cleanup(node: NodeView, call: Call) -> Reply:
    """Give up the cleanup in ``?id=``. The keys and issuers then stay at the former provider."""
    check_ca(node, call)
    cleanup_id = call.options.flags.get("id", "")
    if not cleanup_id:
        raise InvalidRequest("Must specify the cleanup with ?id=; GET /v1/connect/ca/cleanup lists them")
    request = AbandonCleanup(cleanup_id=cleanup_id)
    await node.leader.execute(call.writer(node, request), request)
    return json_reply(node, call, Success())
