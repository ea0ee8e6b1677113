"""The CAs of HTTPS that a server lists, for the commands that must work during a change of the cluster secret."""

from __future__ import annotations

from dataclasses import replace

from caserver.client import Answer, Client, ClientError, ClientSettings, ConnectionFailed, UnexpectedResponse


def listed_cas(server: ClientSettings) -> tuple[str, ...]:
    """Return the CAs that are needed in addition to the operator's CA files; ClientError if the server does not answer.

    Usually the files verify the server, it has one CA, and none is needed. Otherwise a CA of a cluster in the files must have
    signed the list. TLS never vouches for the list: a server with a company's certificate also lists the CA of a stolen secret.
    """
    import ssl  # noqa: PLC0415 - loads slowly

    client = Client(replace(server, token=None))
    if not ((server.ca_file or server.ca_path) and server.verify and client.is_https):
        return ()
    outage: ConnectionFailed | None = None
    try:
        # During a change of the secret, the next connection may reach a server with the other CA.
        if client.call("GET", "/v1/status/https-ca").body.count(b"BEGIN CERTIFICATE") <= 1:
            return ()
    except UnexpectedResponse:  # a proxy, an older release, or a busy server
        return ()
    except ClientError as exc:
        if isinstance(exc, ConnectionFailed) and not isinstance(exc.__cause__, ssl.SSLCertVerificationError):
            outage = exc
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - loads the certificate library

    if outage is None:
        return Authorities().of_server(server)

    def fail_again(*_arguments: object, **_options: object) -> Answer:
        raise outage

    # An outage is an error here only if the files have the CA of a cluster. Its timeout is not awaited a second time.
    return Authorities().of_server(server, fail_again)
