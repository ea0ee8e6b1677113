"""The CAs of HTTPS that a server lists, for the commands that must work during a change of the cluster secret."""

from __future__ import annotations

from dataclasses import replace

from caserver.client import Answer, Client, ClientError, ClientSettings, ConnectionFailed


def listed_cas(server: ClientSettings) -> tuple[str, ...]:
    """Return the CAs that are needed in addition to the operator's CA files; ClientError if the server does not answer.

    Usually the files verify the server, and none is needed. If they have only the CA of a former secret, that CA must have
    signed the list. TLS never vouches for the list: a server with a company's certificate also lists the CA of a stolen secret.
    """
    import ssl  # noqa: PLC0415 - loads slowly

    client = Client(replace(server, token=None))
    if not ((server.ca_file or server.ca_path) and server.verify and client.is_https):
        return ()
    try:
        client.call("GET", "/v1/status/https-ca")
    except ConnectionFailed as exc:
        failure = exc
    except ClientError:  # a proxy, an older release, a busy server, or a wrong file, which the next call reports
        return ()
    else:
        return ()
    from caserver.client.authorities import Authorities  # noqa: PLC0415 - loads the certificate library

    def fail_again(*_arguments: object, **_options: object) -> Answer:
        raise failure

    # An outage is an error here only if the files have the CA of a cluster. Its timeout is not awaited a second time.
    is_unverified = isinstance(failure.__cause__, ssl.SSLCertVerificationError)
    return Authorities().of_server(server, Client.call if is_unverified else fail_again)
