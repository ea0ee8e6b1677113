"""``/v1/connect/ca/algorithms``: which parts of the mesh are post-quantum, for ``doctor``."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, field

from caserver.pki.post_quantum.library import TLSLibrary
from caserver.pki.post_quantum.parameters import MLDSA
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Count, Document
from caserver.server.api.freshness import fresh_state
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.partner_views import bundle_fault

_KeyType = Annotated[str, Meta(description="A parameter set of ML-DSA; empty for EC or RSA.")]


class ServerLibrary(Document, frozen=True):
    """The results of handshakes that one server has made with itself."""

    name: str
    library: Annotated[str, Meta(description="Empty if the server does not answer, or below cluster level 4.")]
    has_mlkem: Annotated[bool, Meta(description="Whether it negotiates X25519MLKEM768.")] = field(name="MLKEM")
    has_mldsa: Annotated[bool, Meta(description="Whether it can use ML-DSA in TLS.")] = field(name="MLDSA")

    @classmethod
    def of(cls, name: str, library: TLSLibrary | None) -> ServerLibrary:
        """Build the document."""
        found = library or TLSLibrary("", has_mldsa=False)
        return cls(name, found.version, found.has_mlkem, found.has_mldsa)


class AlgorithmsInForce(Document, frozen=True):
    """The key types of roots and leaves, and the TLS libraries of the servers."""

    root: _KeyType
    classical_roots: Annotated[Count, Meta(description="EC and RSA roots in the trust bundle.")]
    leaves: _KeyType
    services: Annotated[dict[str, _KeyType], Meta(description="Services whose leaves have another key type.")]
    bundle_problem: Annotated[str, Meta(description="Why partners cannot get every root; empty if they can.")]
    bundle_cause: Annotated[str, Meta(description="BundleProblem without its remedy.")]
    bundle_remedy: str
    servers: tuple[ServerLibrary, ...]


async def get_algorithms(node: NodeView, call: Call) -> Reply:
    """Return the key types of the root and of new leaves, and whether each server can use post-quantum TLS."""
    check_ca(node, call)
    state = await fresh_state(node, call)
    found, libraries = Algorithms.of(state), await node.libraries()
    problem, advice = bundle_fault(state, partners_of(state))
    document = AlgorithmsInForce(
        root=found.root,
        classical_roots=sum(each.key_type != MLDSA for each in state.roots),
        leaves=found.leaf(),
        services={each: found.leaf(each) for each in sorted(found.own) if found.leaf(each) != found.leaf()},
        bundle_problem=problem,
        bundle_cause=advice.problem,
        bundle_remedy=advice.remedy,
        servers=tuple(ServerLibrary.of(*each) for each in libraries.items()),
    )
    return json_reply(node, call, document)
