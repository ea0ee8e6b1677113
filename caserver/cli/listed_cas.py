"""The CAs of HTTPS that a server lists, for the commands that must work during a change of the cluster secret."""

from __future__ import annotations

from caserver.client import Client, ClientError, ClientSettings, ConnectionFailed


def listed_cas(server: ClientSettings) -> tuple[str, ...]:
    """Return the CAs that a server lists; ClientError if it does not answer.

    The list counts only if the operator's CA files vouch for it. Usually they verify the TLS connection. If they have only
    the CA of a former secret, that CA must have signed the list.
    """
    import ssl  # noqa: PLC0415 - loads slowly

    client = Client(server)
    if not ((server.ca_file or server.ca_path) and server.verify and client.is_https):
        return ()
    try:
        return tuple(client.call("GET", "/v1/status/https-ca").json()["Certificates"])
    except ConnectionFailed as exc:
        if not isinstance(exc.__cause__, ssl.SSLCertVerificationError):
            raise
    except (ClientError, LookupError, TypeError):  # a proxy, an older release, or a busy server
        return ()
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - loads the certificate library

    return Authorities().of_server(server)
