"""Starts the join of an agent, and repeats it after a temporary failure. ``joining`` does the join itself."""

from __future__ import annotations

import dataclasses
import os
from contextlib import suppress
from http import HTTPStatus

import structlog
from msgspec.structs import replace

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.failures import ConnectionCode
from caserver.client.runtime import Runtime
from caserver.client.servers import is_outage
from caserver.common.environment import Workers
from caserver.common.joining_again import join_again
from caserver.host.workload.access import KEY_FILE, Access, ClocksDiffer, JoinedHost
from caserver.host.workload.settings import Settings

JOIN_WITHIN = 60.0  # seconds for which a new host waits for its servers
_JOIN_PAUSE, _MACHINE_JOIN_PAUSE = 2.0, 4.0
REJOIN_PAUSES = (_JOIN_PAUSE, 20.0)  # seconds until the first and the last repetition in a running agent

_log = structlog.get_logger("caserver.workload")


async def first_join(settings: Settings, runtime: Runtime, workers: Workers) -> Settings:
    """Like ``joined``, but wait for servers that do not answer."""
    clock, logged = runtime.clock, ""
    end = clock.monotonic() + JOIN_WITHIN
    while True:
        try:
            return await workers.run(joined, settings, runtime)
        except ClientError as exc:
            if not (_is_temporary(exc) or _has_jwts(settings)) or clock.monotonic() > end:
                raise
            needs_remedy = _has_jwts(settings) or exc.code is ConnectionCode.UNTRUSTED_CERTIFICATE
            if logged != (logged := explained(exc) if needs_remedy else str(exc)):
                _log.warning("cannot join yet", error=logged)
        await clock.sleep(_MACHINE_JOIN_PAUSE if _has_jwts(settings) else _JOIN_PAUSE)


def _has_jwts(settings: Settings) -> bool:
    """Whether this is a machine that joins unattended. Its platform may not be ready yet, or an operator may yet admit it."""
    host = settings.access.credentials
    return isinstance(host, JoinedHost) and bool(host.jwts)


def _is_temporary(error: ClientError) -> bool:
    """Whether a join that has failed may work later."""
    is_busy = isinstance(error, UnexpectedResponse) and error.status == HTTPStatus.TOO_MANY_REQUESTS
    return is_busy or is_outage(error) or isinstance(error, ClocksDiffer)


def join_to_retry(settings: Settings) -> Access | None:
    """Return the access as it was configured, if a join has failed and may still work."""
    host = settings.access.credentials
    return host.retry if isinstance(host, JoinedHost) else None


def joined(settings: Settings, runtime: Runtime) -> Settings:
    """Apply a new join string, and add the servers of a joined host. A host that has joined goes on if the string fails."""
    access, host = settings.access, settings.access.credentials
    if not isinstance(host, JoinedHost):
        return settings
    # Imported here because it loads the login, which most other agents do not need.
    from caserver.host.workload.joining import former_host, has_joined, join, joined_access  # noqa: PLC0415

    if host.join_file is not None and (os.path.exists(host.join_file) or not has_joined(host.state_dir)):  # noqa: PTH110 - never raises
        try:
            if answer := join(host.join_file, host.state_dir, settings, runtime):
                access = replace(access, credentials=dataclasses.replace(host, joined=answer))
                _log.info("joined", state_dir=host.state_dir)
                if hint := former_host(host.state_dir):
                    _log.warning(hint)
        except ClientError as exc:
            if not has_joined(host.state_dir):
                raise
            if _is_temporary(exc):
                access = replace(access, credentials=dataclasses.replace(host, retry=access))
                _log.warning("cannot join yet", error=explained(exc))
            else:
                _log.error("ignored the join file until the next reload", error=explained(exc))
    return replace(settings, access=joined_access(access, host.state_dir))


def rejoin_remedy(settings: Settings) -> str:
    """Return how a joined host gets a new key, if its key is lost or refused."""
    from caserver.client.host_keys import read_key  # noqa: PLC0415 - as in ``joined``
    from caserver.host.workload.joining import host_id  # noqa: PLC0415

    host = settings.access.credentials
    services = [each.service for each in settings.workloads]
    if not isinstance(host, JoinedHost):
        return str(join_again(services, None))
    keyless_host = None
    with suppress(ClientError):
        keyless_host = None if read_key(host.state_dir / KEY_FILE) else host_id(host.state_dir)
    return str(join_again(services, host.join_file, keyless_host))


def explained(exc: Exception) -> str:
    """Return an error with its remedy."""
    return f"{exc}; {exc.remedy}" if isinstance(exc, ClientError) and exc.remedy else str(exc)


def note_return(settings: Settings, answer: Answer) -> None:
    """Log and store that a login has joined again with a JWT."""
    from caserver.host.workload.joining import former_host, record_return  # noqa: PLC0415 - as in ``joined``

    _log.info("joined again", host=answer.headers.get("X-Caserver-Host"))
    if isinstance(host := settings.access.credentials, JoinedHost):
        try:
            record_return(host.state_dir, settings.state_path, answer)
            if hint := former_host(host.state_dir):
                _log.warning(hint)
        except (ClientError, OSError) as exc:
            _log.error("cannot record the join, so the former leaves stay until their renewal", error=str(exc))
