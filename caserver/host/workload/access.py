"""How the agent calls the servers of the CA: addresses, TLS, and where its ACL token comes from."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path

from msgspec import Struct

from caserver.client.authorities import Authorities
from caserver.client.client import Answer, Client, ClientError, ClientSettings
from caserver.client.leaf import Identities, Leaf
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.server_order import random_start
from caserver.client.servers import Credentials, FixedToken, Servers, TokenFile
from caserver.errors import InvalidConfig
from caserver.host.workload.machines import JWTSource

KEY_FILE, STATE_FILE = "host.key", "state"  # in the state directory


class ClocksDiffer(ClientError):
    """A join was refused, and may work when a clock has been corrected."""


class PlatformLogin(Struct, frozen=True):
    """Log in with a JWT of the platform."""

    auth_method: str
    bearer_token_file: Path


class HostKey(Struct, frozen=True):
    """Log in with the key of this host, which joins with a join token."""

    join_token_file: Path
    key_file: Path


@dataclass(frozen=True)
class JoinedHost:
    """Log in with the key in the state directory, which also names the servers; see ``joining``."""

    state_dir: Path
    join_file: Path | None
    joined: Answer | None = field(default=None, compare=False, repr=False)  # just now; it has the first token
    retry: Access | None = field(
        default=None, compare=False, repr=False
    )  # as configured, for a join that may still work
    jwts: JWTSource | None = None  # of its platform, for a machine string
    departs: bool = False  # it tells the servers when the machine shuts down


class Access(Struct, frozen=True):
    """The settings of the calls."""

    servers: tuple[str, ...]  # for a joined host, empty until its state directory is read
    client: ClientSettings  # TLS, and the token if there are no other credentials
    credentials: Path | PlatformLogin | HostKey | JoinedHost | None = None  # a path is that of a file with the token
    authorities: tuple[str, ...] = ()  # of a joined host
    host: str = ""  # names the join string that it applied last
    follows: bool = False  # whether it learns the servers from the cluster
    inherited: tuple[str, ...] = ()  # hashes of leaves from before the join; another machine may have their keys
    auth_method: str = ""  # of the machine string that it applied last


def leaf_hashes(identities: Identities) -> tuple[str, ...]:
    """Name the leaves for ``Access.inherited``."""
    return tuple(hashlib.sha256(each.chain[0]).hexdigest() for each in identities.leaves.values())


def check_tls(access: Access) -> None:
    """Raise InvalidConfig if the files for HTTPS cannot be used."""
    try:
        for each in access.servers:
            Client(replace(access.client, address=each)).check_tls()
    except ClientError as exc:
        raise InvalidConfig(f"ca_file {access.client.ca_file}: {exc}; {exc.remedy}") from exc


def servers_of(
    access: Access,
    credentials: Credentials | None = None,
    authorities: Authorities | None = None,
    on_list: Callable[[], object] | None = None,
    runtime: Runtime = SYSTEM,
) -> Servers:
    """Return the servers. Each host has its own order. With ``on_list``, they follow the list of the cluster."""
    return Servers(
        access.servers,
        settings=access.client,
        credentials=credentials,
        start=random_start(runtime.entropy),
        authorities=authorities,
        on_list=on_list,
        runtime=runtime,
    )


def credentials_of(
    access: Access,
    call: Callable[..., Answer],
    runtime: Runtime = SYSTEM,
    on_join: Callable[[Answer], object] = lambda _: None,
    rejoin_remedy: Callable[[], str] | None = None,
    leaves: Callable[[], Iterable[Leaf]] = tuple,
) -> Credentials:
    """Return the source of the token; ``call`` sends a login. The other functions are as for the logins of hosts."""
    given = access.credentials
    if given is None:
        return FixedToken(access.client.token)
    if isinstance(given, Path):
        return TokenFile(given)
    # Imported here because most agents need no login.
    from caserver.client.login import AuthMethodLogin, HostLogin, Login  # noqa: PLC0415

    clock, entropy = runtime.clock, runtime.entropy
    if isinstance(given, JoinedHost):
        request = HostLogin(
            None, given.state_dir / KEY_FILE, clock=clock, entropy=entropy, rejoin_remedy=rejoin_remedy, leaves=leaves
        )
        if given.jwts and access.auth_method:
            from caserver.host.workload.machines.login import MachineLogin  # noqa: PLC0415 - as above

            request = MachineLogin(
                access.auth_method, given.jwts, given.state_dir / KEY_FILE, runtime, on_join, is_ephemeral=given.departs
            )
        login = Login(call, request, runtime=runtime)
        if given.joined is not None:
            login.take(given.joined)
        return login
    if isinstance(given, HostKey):
        return Login(
            call,
            HostLogin(given.join_token_file, given.key_file, clock=clock, entropy=entropy, leaves=leaves),
            runtime=runtime,
        )
    return Login(call, AuthMethodLogin(given.auth_method, given.bearer_token_file), runtime=runtime)
