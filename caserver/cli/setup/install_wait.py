"""Lets ``install`` wait for the first election, so that the next command finds a cluster that works."""

from __future__ import annotations

import json
from collections.abc import Callable

from caserver.cli.calls import routes
from caserver.cli.files.secret_files import to_plain
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import STARTING, pause
from caserver.cli.printers.output import complain, say
from caserver.client import Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.common.environment import SystemClock
from caserver.common.text.quoting import printable
from caserver.server.config.agent_config import AgentConfig
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret

_POLL = 0.2  # seconds
_TIMEOUT = 3.0  # seconds for one server


def wait_for_cluster(config: AgentConfig, tell: Callable[[str], None] = say, *, seconds: float = 30.0) -> bool | None:
    """Wait until the servers have a leader and a root, unless one of them does not run yet.

    Return whether the cluster is ready; None if it was not asked. Only ``tls.auto``, as ``init`` writes it, lets this
    verify the servers.
    """
    if config.join_existing or not (config.auto_tls and config.https_servers()):
        return None
    try:
        secrets = to_plain(
            config.cluster_secrets, config.sealing, "the server runs, but `caserver secret change` would fail"
        )
    except CommandFailed as exc:
        complain(f"Warning: {exc}")
        return None
    pems = HttpsCA(Keyring([decode_secret(each.reveal()) for each in secrets])).pems
    settings = [
        ClientSettings(each, https=True, ca_pems=pems, read_timeout=_TIMEOUT) for each in config.https_servers()
    ]
    clock = SystemClock()
    deadline = clock.monotonic() + seconds
    while True:
        reasons = []
        for each in settings:
            try:
                reasons += _reasons(each)
            except ClientError, ValueError:
                tell(f"{each.address} does not answer yet. A new cluster starts when all its servers run.")
                return False
        if not reasons:
            tell("The cluster has a leader and a root.")
            return True
        if clock.monotonic() >= deadline:
            complain(f"Warning: the cluster is not ready after {seconds:.0f} s: {printable(reasons[0])}")
            return False
        pause(_POLL)


def _reasons(server: ClientSettings) -> list[str]:
    """Return why a server is still starting."""
    route = routes.GET_STATUS_READY
    try:
        answer = route.decode(Client(server).call(route.method, route.path))
    except UnexpectedResponse as exc:  # 503 has the same body
        answer = json.loads(exc.text)
    return [each["Reason"] for each in answer.get("Degraded") or () if each["Code"] in STARTING]
