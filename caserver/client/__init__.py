"""Client of the public HTTP API, and identities of services; loads neither the Raft engine nor an HTTP server.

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
