"""Handlers of ``/v1/agent``: trust bundle and leaves from this server's cache, and facts about this server.

Step 1 of a leaf: receive the request.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import nullcontext
from functools import partial

from caserver.errors import InvalidCSR, InvalidQuery, InvalidRequest
from caserver.pki.spiffe import ServiceID, is_other_identity, parse_service_uri
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Body, Call, NodeView, Reply, json_reply
from caserver.server.api.contacts import as_connected
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.agent import AgentSelf, Authorization, AuthorizeRequest
from caserver.server.api.documents.debug_config import debug_config
from caserver.server.api.freshness import CONTACT_MAX, initialized, metadata, shared, wait_time
from caserver.server.api.handlers.connect_ca import (
    check_ca,
    check_enabled,
    newer_roots,
    renew_after,
    roots_body,
    roots_key,
    roots_now,
)
from caserver.server.authority.cluster_servers import servers
from caserver.server.node.leaf_cache import CachedLeaf
from caserver.server.state.stored.model import CAState

_RENEWAL = 1.0  # second in which this server renews a leaf
_PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"


async def get_roots(node: NodeView, call: Call) -> Reply:
    """Return the trust bundle from this server's own copy, even while the cluster has no leader.

    The header ``Age`` is the time since the last contact with the leader.
    """
    check_ca(node, call)
    return _shared_roots(node, call, await newer_roots(node, call))


def ready_roots(node: NodeView, call: Call) -> Reply | None:
    """Return the reply of ``get_roots`` if there are roots for which the caller need not wait."""
    state = roots_now(node, call)
    return None if state is None else _shared_roots(node, call, state)


def _shared_roots(node: NodeView, call: Call, state: CAState) -> Reply:
    pretty = call.is_pretty(node)
    hit = not call.options.index and roots_key(state, pretty=pretty) in node.bodies
    return shared(node, state, (pretty, hit), _roots_reply)


def _roots_reply(node: NodeView, state: CAState, key: tuple[bool, bool]) -> Reply:
    pretty, hit = key
    headers = metadata(node, state.roots_index) | _cache_headers(hit=hit, age=node.log.leadership.last_contact)
    return Reply(roots_body(node, state, pretty=pretty), headers)


async def get_metrics(node: NodeView, call: Call) -> Reply:
    """Return the metrics of this server: Consul's JSON, or the Prometheus text with ``?format=prometheus``."""
    wanted = call.options.flags.get("format", "")
    if wanted == "prometheus":
        return Reply(Body(await node.telemetry.prometheus()), content_type=_PROMETHEUS)
    if wanted not in {"", "json"}:
        raise InvalidQuery(f'Invalid format "{wanted[:64]}"; use format=prometheus, or leave it out for JSON')
    return Reply(Body(documents.render(await node.telemetry.document(), pretty=True)))


async def get_self(node: NodeView, call: Call) -> Reply:
    """Return the settings and the version of this server.

    ``Version`` is the version of Consul's API, and ``Revision`` is the release of caserver. The header
    ``X-Caserver-Backups`` says whether automatic backups are ``on`` or ``off``.
    """
    status = await node.raft.status()
    found = servers(status, now=node.clock.now().timestamp())
    settings = debug_config(node.settings(), node.gate.mode, status.contact_max, len(found.servers))
    headers = {"X-Caserver-Backups": "off" if node.settings().snapshot.dir is None else "on"}  # the body is Consul's
    return json_reply(node, call, AgentSelf.of(settings, status, found, node.cluster), headers)


async def authorize(node: NodeView, call: Call) -> Reply:
    """Tell a proxy whether a client may connect to a service, by ``connect.authorize_default``.

    caserver has none of Consul's intentions, so the default decides.
    """
    call.check_namespace()
    check_enabled(node)
    request = documents.decode(call.text, AuthorizeRequest, documents.UNMARSHAL)
    if not request.target:
        raise InvalidRequest("Bad request: Target service must be specified")
    client = _client(request.client_cert_uri)
    target = SERVICE_WRITE.of(request.target)
    await node.gate.require(call.caller(node), target, operation="POST /v1/agent/connect/authorize")
    state = node.log.state if node.log.state.cluster_id else await initialized(node, call)
    authorized, reason = _default(node)
    if client.trust_domain != state.trust_domain:
        authorized, reason = False, f"Identity from an external trust domain: {client.trust_domain}"
    elif client.service in state.denied:
        authorized, reason = False, f"An operator has denied the service {client.service}"
    return json_reply(node, call, Authorization(authorized, reason), _cache_headers(hit=False, age=0))


def _client(uri: str) -> ServiceID:
    try:
        return parse_service_uri(uri)
    except InvalidCSR as exc:
        kind = "Service" if is_other_identity(uri) else "Connect"
        raise InvalidRequest(f"Bad request: ClientCertURI not a valid {kind} identifier\n{exc.detail}") from exc


def _default(node: NodeView) -> tuple[bool, str]:
    """Return whether connections are allowed by default, and the reason."""
    wanted, mode = node.settings().connect.authorize_default, node.gate.mode
    if wanted is None and mode.enabled:
        return mode.default_allow, "Default behavior configured by ACLs"
    if wanted is None:
        return True, "ACLs disabled, access is allowed by default"
    return wanted == "allow", "Default behavior configured by connect { authorize_default }"


async def reload(node: NodeView, call: Call) -> Reply:
    """Make this server read its settings and TLS files again. The answer says which changes took effect."""
    return json_reply(node, call, await node.reload())


async def get_leaf(node: NodeView, call: Call) -> Reply:
    """Return a leaf and its private key for a service. The server caches this leaf and renews it.

    ``Cache-Control: max-age=0`` replaces a leaf of a former root at once. A shortened chain raises the index, too; leaf
    and key then stay the same.
    """
    call.check_namespace()
    check_ca(node, call)
    options = call.options
    async with as_connected(node, call, call.tail):
        with node.blocked.slot() if options.index else nullcontext():
            cached = await node.leaf_cache.leaf(
                call.caller(node),
                call.tail,
                after=options.index,
                wait=wait_time(options, node.clock.monotonic()),
                current=options.revalidate,
                on_block=call.on_block,
            )
    return _leaf_reply(node, call, cached)


def ready_leaf(node: NodeView, call: Call) -> Reply | None:
    """Return the reply of ``get_leaf`` if the leaf is in the cache and the call does not wait for another one."""
    call.check_namespace()
    check_ca(node, call)
    may_wait = call.options.index or call.options.revalidate
    cached = None if may_wait else node.leaf_cache.cached(call.caller(node), call.tail)
    return None if cached is None else _leaf_reply(node, call, cached)


def _leaf_reply(node: NodeView, call: Call, cached: CachedLeaf) -> Reply:
    read = cached.leaf.serial, hash(call.options.token), call.address, call.options.flags.get("holder")
    note = None if read in node.receipts.readers else partial(_note_read, node, read, cached, call.holder(node))
    headers = _cache_headers(hit=cached.hit, age=cached.age)
    headers["X-Consul-Index"] = str(cached.index)
    headers |= renew_after(cached.renew_after + _RENEWAL)
    return Reply(_leaf_body(cached, pretty=call.is_pretty(node)), headers, on_end=note)


def _note_read(node: NodeView, read: Hashable, cached: CachedLeaf, holder: str, is_sent: bool) -> None:  # noqa: FBT001 - a callback
    if is_sent:
        node.receipts.readers.add(read)
        node.receipts.note(cached.leaf, holder, cached=True)


def _leaf_body(cached: CachedLeaf, *, pretty: bool) -> Body:
    body = cached.memo.get(pretty)
    if not isinstance(body, Body):
        body = Body(documents.render(documents.Leaf.of(cached.leaf, cached.key_pem, index=cached.index), pretty=pretty))
        cached.memo[pretty] = body
    return body


def _cache_headers(*, hit: bool, age: float) -> dict[str, str]:
    return {"X-Cache": "HIT", "Age": str(int(min(age, CONTACT_MAX)))} if hit else {"X-Cache": "MISS"}
