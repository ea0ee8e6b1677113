"""Client of the public HTTP API, and identities of services; loads neither the Raft engine nor an HTTP server.

Begin with ``client`` for single requests, or with ``identity`` for a service.

* ``client``: settings, TLS files and calls. ``peer_wait``: repeats the addition of a server.
  ``health_codes``: the codes of readiness.
* ``connection``: HTTP connections and their reuse.
  ``tunnel``: when ``HTTPS_PROXY`` is used.
* ``failures``: the exceptions. ``connect_errors``: why a connection failed. ``refusals``: recognizes an unknown token.
  ``list_results``: the error of one leaf among several. ``signed_leaves``: reads the answer to an order.
* ``servers``: chooses a server, and fails over. ``server_order``: in which order.
  ``authorities``: learns new CAs of HTTPS.
* ``login``: gets and renews short-lived tokens. ``host_proofs``: logs a host in, also with a wrong clock.
  ``host_keys``: its key files. ``machine``: what it says of itself. ``join_file``: reads its join string.
  ``leaf_proofs``: shows its leaves if a restore has lost it.
* ``identity``: TLS contexts that renew themselves. ``peers``: which peers they accept.
  ``leaf``: a leaf with its key and roots. ``usable``: keeps the former leaf if OpenSSL lacks ML-DSA.
* ``feed``, ``directory``, ``workload_api``: get identities from the servers, from files, or from the workload agent.
  ``spiffe_messages``: the messages of the Workload API and of SDS.
* ``model/``: when a leaf is renewed, and which roots are trusted. ``state_file``: keeps that memory across a restart.
* ``waits``: the length of blocking queries, and the return to the first server.
  ``grants``: asks for the names of the next leaves.
  ``bundles``: fetches partners' bundles.
* ``reports``: when the servers are told what is in effect. ``effect``: the content of such a report, and its proof.
  ``failed_orders``: which failed orders it names.
* ``probe``: tests a running program with handshakes. ``post_quantum/``: whether it would accept ML-DSA.
* ``leaf_files``: recognizes the files of our leaves. ``foreign_files``: the files with the roots of partners.
* ``runtime``, ``condition``: time, randomness and threads.
  ``handover``, ``renewal``, ``trust``: only keep the names of release 0.2.0.

This wing may import ``health``, ``pki``, ``common`` and ``errors``. It never imports ``server``, ``host`` or ``cli``.
"""

from typing import TYPE_CHECKING

from caserver.client.client import Answer, Client, ClientError, ClientSettings, ConnectionFailed, UnexpectedResponse
from caserver.common.text.fields import Secret

if TYPE_CHECKING:
    from caserver.client.identity import Identity
else:

    def __getattr__(name: str) -> object:
        """Load ``Identity`` when it is used: most commands do not need the certificate library."""
        if name != "Identity":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from caserver.client.identity import Identity  # noqa: PLC0415

        return Identity


__all__ = [
    "Answer",
    "Client",
    "ClientError",
    "ClientSettings",
    "ConnectionFailed",
    "Identity",
    "Secret",
    "UnexpectedResponse",
]
