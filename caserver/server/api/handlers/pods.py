"""Handlers of ``/v1/connect/ca/pods``, for a signer in Kubernetes: leaves for pods, and which pods still hold one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.pod_times import renewal_time
from caserver.errors import InvalidRequest
from caserver.pki.certificates import serial_text
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import UNMARSHAL, NotSigned, decode, instant
from caserver.server.api.documents.grants import read_ttl
from caserver.server.api.documents.pods import CLUSTER_MAX, HeldPods, PodLeaf, PodRequest, PodsReport, PodsRequest
from caserver.server.api.freshness import reached
from caserver.server.api.handlers.connect_ca import check_ca, not_signed, signed_together
from caserver.server.holders.pods import PODS_LEVEL, Pod, PodReceipt, refresh_at
from caserver.server.node.pod_chains import PodChains
from caserver.server.operations.ca import IssuedLeaf, Terms
from caserver.server.operations.pods import PodKey, SignForPods
from caserver.server.operations.request import Failure
from caserver.server.replication.levels import require_level
from caserver.server.state.views.leaf_contents import settings_of


async def sign(node: NodeView, call: Call) -> Reply:
    """Sign the keys of up to 100 pods. The signer for Kubernetes uses this endpoint.

    Each key is signed independently, and each pod is a holder from then on.
    """
    _check(node, call)
    body = decode(call.text, PodsRequest, UNMARSHAL)
    refresh_after, request = read_ttl(body.refresh_after, "RefreshAfter"), SignForPods(tuple(map(_key, body.pods)))
    results = await signed_together(node, call.caller(node), request)
    await reached(node, max((each.index for each in results if isinstance(each, IssuedLeaf)), default=0))
    chains = PodChains(node.log.state, epoch_seconds(node.clock))
    _note_signer(node, call, body.cluster, refresh_after)
    documents, sent = list[PodLeaf | NotSigned](), list[tuple[IssuedLeaf, Pod, int, str]]()
    for each, result in zip(body.pods, results, strict=True):
        if isinstance(result, Failure):
            documents.append(not_signed(result))
            continue
        chain, anchor = chains.of(result)
        refresh = refresh_at(result.not_before, result.not_after, refresh_after)
        documents.append(PodLeaf(serial_text(result.serial), chain, instant(refresh)))
        pod = Pod(body.cluster, body.cluster_name, each.namespace, each.name, each.uid, each.workload, each.leaves)
        sent.append((result, pod, refresh, anchor))

    def note(is_sent: bool) -> None:  # noqa: FBT001 - a callback
        for leaf, pod, refresh, anchor in sent:
            node.receipts.note_pod(leaf, pod, refresh, anchor) if is_sent else node.receipts.note(leaf)

    return replace(json_reply(node, call, documents), on_end=note)


async def list_held(node: NodeView, call: Call) -> Reply:
    """List the pods that hold leaves of the caller's services. The signer for Kubernetes uses this endpoint.

    All three endpoints for pods refuse hosts that have joined.
    """
    await node.gate.require(call.caller(node), SERVICE_WRITE.of(""), operation="ReadPods")  # a read checks that itself
    _check(node, call)
    cluster = call.options.flags.get("cluster", "")[:CLUSTER_MAX]
    if refresh_after := call.options.flags.get("refresh-after"):
        _note_signer(node, call, cluster, read_ttl(refresh_after, "refresh-after"))
    leaves = node.receipts.of_cluster(cluster)
    own, active = await _own_services(node, call, leaves), node.log.state.active_root
    pods, is_behind = defaultdict[str, set[str]](set), False
    for each in (each for each in leaves if each.service in own):
        pods[each.pod.namespace].add(each.pod.uid)
        is_behind |= active is not None and each.root_id != active.id
    return json_reply(node, call, HeldPods({name: sorted(uids) for name, uids in pods.items()}, is_behind))


async def report(node: NodeView, call: Call) -> Reply:
    """Tell the servers which pods were deleted, and which pods have received their leaves.

    A report may have up to 1,000 pods. Only pods of the caller's services count.
    """
    _check(node, call)
    body, receipts = decode(call.text, PodsReport, UNMARSHAL), node.receipts
    await receipts.gather()
    uids = set(body.gone)
    gone = [each for each in receipts.of_cluster(body.cluster) if each.pod.uid in uids] if uids else []
    named = (receipts.of_pod(each.uid, int(each.serial_number.replace(":", ""), 16)) for each in body.delivered)
    delivered = [each for each in named if each is not None and each.pod.cluster == body.cluster]
    own = await _own_services(node, call, [*gone, *delivered])
    receipts.release(each for each in gone if each.service in own)
    receipts.note_delivered(each for each in delivered if each.service in own)
    return Reply()


def _note_signer(node: NodeView, call: Call, cluster: str, refresh_after: int) -> None:
    account, accessor_id = node.gate.names(call.caller(node)) if node.gate.mode.enabled else ("", "")
    longest = settings_of(node.log.state).leaf_ttl // 2
    node.receipts.note_signer(cluster, account, accessor_id, renewal_time(min(refresh_after, longest)))


def _check(node: NodeView, call: Call) -> None:
    """Refuse a host: no signer joins, and a stolen host could make up pods for which a revocation then waits."""
    check_ca(node, call)
    require_level(node.log.state, node.log.leadership, PODS_LEVEL, "a signer for pods")
    node.gate.refuse_host(call.caller(node), operation="SignForPods")


def _key(pod: PodRequest) -> PodKey:
    check_service_name(pod.service)
    if bool(pod.csr) == bool(pod.public_key):
        raise InvalidRequest(f"{UNMARSHAL}the pod {pod.name} needs either CSR, or PublicKey with Proof")
    return PodKey(Terms(pod.service, read_ttl(pod.ttl)), pod.uid, pod.csr, pod.public_key, pod.proof)


async def _own_services(node: NodeView, call: Call, leaves: Iterable[PodReceipt]) -> set[str]:
    """Return the services of these leaves for which the caller has the permission."""
    services = sorted({each.service for each in leaves})
    allowed = await node.gate.covered(call.caller(node), [*map(SERVICE_WRITE.of, services)], operation="ReadPods")
    return {service for service, is_allowed in zip(services, allowed, strict=True) if is_allowed}
