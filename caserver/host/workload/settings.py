"""The settings of the workload agent, from files and flags. All faults are reported at once."""

from __future__ import annotations

import dataclasses
import os
import re
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from caserver.client.client import ClientSettings
from caserver.common.net.unix_socket import PATH_MAX, UnixSocket
from caserver.common.programs import read_command
from caserver.common.settings import sources
from caserver.common.settings.log_settings import read_log_level
from caserver.common.settings.ownership import read_group, read_mode, read_user
from caserver.common.text.fields import HOLDER_NAME, HOLDER_NAME_RULE, Fault, FaultyConfig, Fields
from caserver.common.text.setting import defaults_of
from caserver.common.text.text_files import path_setting
from caserver.common.text.values import Misread, is_spiffe_id
from caserver.errors import InvalidRequest
from caserver.host.workload.access import STATE_FILE, Access, HostKey, JoinedHost
from caserver.host.workload.access_settings import (
    CREDENTIALS,
    absolute_path,
    file_keys,
    read_access,
    read_address,
    read_metrics,
    read_seconds,
    read_trust_domain,
)
from caserver.host.workload.known_keys import AGENT_SETTINGS, SERVICE_SETTINGS
from caserver.pki.spiffe import check_service_name, named_service

_HOST = re.compile(r"[\w-]{1,63}(?:\.[\w-]{1,63})*\.?|[0-9A-Fa-f.]*:[0-9A-Fa-f:.]+", re.ASCII)
_Report = Callable[[Fault], object]
_DEFAULTS = defaults_of(SERVICE_SETTINGS)
_KEY_MODE = int(_DEFAULTS["key_mode"], 8)
_SPREAD_MAX = 3600.0  # seconds; a program trusts a withdrawn root for that long
# The kernel shows this number for every user that has none in the user namespace of the agent; it is "nobody", too.
_UNMAPPED_USER = 65534


class Workload(Struct, frozen=True):
    """A service of this host, and how it gets its identity."""

    service: str
    user: int | None = None  # gets the identity at the shared socket; owns the files and the socket of this service
    group: int | None = None
    socket: Path | None = None  # for this service alone
    directory: Path | None = None  # for its files
    key_mode: int = _KEY_MODE
    command: tuple[str, ...] = ()  # after a change of the files
    pkcs12_password_file: Path | None = None
    roots_command: tuple[str, ...] = ()  # in place of ``command`` after a change of the roots
    roots_spread: float = 0.0  # seconds that it waits at most
    roots_offset: float | None = None  # its time in each period of that length; None: at random
    bundle_endpoint: tuple[str, int] | None = None  # host and port at which its leaf serves the SPIFFE bundle
    check: tuple[str, int] | None = None  # host and port at which its program shows its leaf
    spiffe_id: str = ""  # if the settings name the service by it; the service then gets no leaf with another ID
    spread: float = 0.0  # like ``roots_spread``, for ``command``
    offset: float | None = None
    self_reload: bool = False  # the operator says that its program reads the files by itself; that is no check

    @property
    def lacks_reload(self) -> bool:
        """Whether nothing says how its program gets new files. The operator may have forgotten the reload."""
        return self.directory is not None and not (self.command or self.roots_command or self.check or self.self_reload)

    @property
    def own_socket(self) -> UnixSocket | None:
        """The socket of this service, which only its user and group can open."""
        if self.socket is None:
            return None
        return UnixSocket(self.socket, 0o600 if self.group is None else 0o660, self.user, self.group)


class Settings(Struct, frozen=True):
    """The checked settings of one agent."""

    access: Access
    socket: Path | None  # for all services with a user
    metrics: tuple[str, int] | None  # host and port
    log_level: str
    log_json: bool
    workloads: tuple[Workload, ...]
    trust_domain: str = ""  # the only one to accept; empty: that of the first leaf
    state_file: Path | None = None
    claimed: Path | None = None  # by ``StateClaim``; it names an agent whose state file is /dev/null
    warnings: tuple[str, ...] = ()
    holder: str = ""  # names the agent in plans; empty: its address does
    ephemeral: bool = False  # its services end with it
    has_doubts: bool = False  # a warning names a command that may do only a part of what is meant

    @property
    def state_path(self) -> Path:
        """The state file. By default it is in the first directory of a service, or beside the first socket."""
        sockets = (self.socket, *(each.socket for each in self.workloads))
        places = [each.directory / ".caserver.state" for each in self.workloads if each.directory]
        places += [each.with_name(f".{each.name}.state") for each in sockets if each]
        return self.state_file or places[0]

    @property
    def owners(self) -> dict[str, int]:
        """User ID of each service that is served at the shared socket."""
        return {each.service: each.user for each in self.workloads if each.user is not None}


def read_settings(
    paths: Sequence[str],
    *,
    client: ClientSettings,
    flags: Mapping[str, object] | None = None,
    workloads: Mapping[str, object] | None = None,
    token_file: str = "",
    token_variable: str = "CASERVER_HTTP_TOKEN_FILE",  # noqa: S107 - a name
    must_run: bool = False,
) -> Settings:
    """Read files or directories of files; InvalidConfig with one fault a line.

    ``flags`` and ``workloads`` override them. ``client`` and ``token_file`` apply where nothing else is given.
    A fault of ``token_file`` names ``token_variable``.
    With ``must_run``, a doubtful command is only a warning: a refusal after an upgrade would let certificates expire.
    """
    merged = sources.gather(paths, flags=flags or {}, environ={}, keys=file_keys(AGENT_SETTINGS))
    merged.merge((), {"workload": workloads} if workloads else {}, lambda _: "flag")
    top = Fields(merged.values, exact=True)
    variables = Fields({token_variable: token_file})
    access = read_access(
        top, client, path_setting(variables, token_variable) if not any(map(top.has, CREDENTIALS)) else None
    )
    own_state = access.credentials.state_dir / STATE_FILE if isinstance(access.credentials, JoinedHost) else None
    warnings, doubts = list[Fault](), list[Fault]()
    access = _with_jwts(top, access, warnings.append)
    departs = isinstance(access.credentials, JoinedHost) and access.credentials.departs
    is_sidecar = top.flag("ephemeral") and not departs
    settings = Settings(
        access=access,
        holder=_holder(top, access, is_ephemeral=is_sidecar),
        ephemeral=is_sidecar,
        socket=_socket(top),
        metrics=read_metrics(top),
        log_level=read_log_level(top),
        log_json=top.flag("log_json"),
        workloads=_workloads(top, warnings.append, (doubts if must_run else top.faults).append),
        trust_domain=read_trust_domain(top),
        state_file=absolute_path(top, "state_file") or own_state,
        warnings=(*merged.warnings, *(str(merged.located(each)) for each in (*doubts, *warnings))),
        has_doubts=bool(doubts),
    )
    top.finish()
    if not settings.workloads and not merged.incomplete:
        remedy = 'use -service and -out, or describe each service in a file: workload "web" { directory = "..." }'
        top.fault("workload", "missing", remedy)
    _check_together(top, settings)
    if faults := [*merged.faults, *variables.faults, *map(merged.located, top.faults)]:
        raise FaultyConfig([dataclasses.replace(fault, heading="") for fault in faults])
    return settings


def _with_jwts(top: Fields, access: Access, warn: _Report) -> Access:
    """Add the source of JWTs to a host that joins. Such a host can join again, so it may be ephemeral."""
    file, command = absolute_path(top, "jwt_file"), _command(top, "jwt_command", "jwt_command", warn, top.faults.append)
    if not (jwts := file or command):
        return access
    if file and command:
        top.fault("jwt_command", "cannot be used together with jwt_file", "keep one of them")
    if not isinstance(host := access.credentials, JoinedHost):
        top.fault("jwt_file" if file else "jwt_command", "needs state_dir", "add -state-dir=/var/lib/caserver-workload")
        return access
    return replace(access, credentials=dataclasses.replace(host, jwts=jwts, departs=top.flag("ephemeral")))


def _command(fields: Fields, key: str, where: str, warn: _Report, doubt: _Report) -> tuple[str, ...]:
    given = fields.texts(key)
    try:
        return read_command(
            given[0] if isinstance(fields.raw(key), str) else given,
            lambda text: warn(Fault(where, text)),
            lambda text: doubt(Fault(where, text)),
        )
    except Misread as exc:
        fields.fault(key, str(exc))
        return given


def _holder(top: Fields, access: Access, *, is_ephemeral: bool) -> str:
    """Return the name of the agent. An ephemeral one needs a name, because others may share its address."""
    name = top.text("holder") or (socket.gethostname() if is_ephemeral else "")
    if name and isinstance(access.credentials, JoinedHost | HostKey):
        key = "holder" if top.has("holder") else "ephemeral"
        top.fault(key, "a host that joins has its name, and is a holder until you delete it", "remove the setting")
    elif name and not HOLDER_NAME.fullmatch(name):
        top.fault("holder", f'"{name}" is not a name', f"use {HOLDER_NAME_RULE}")
    return name


def _workloads(top: Fields, warn: _Report, doubt: _Report) -> tuple[Workload, ...]:
    found = []
    for service, body in top.mapping("workload").items():
        where = f"workload.{service}"
        if not isinstance(body, Mapping):
            top.faults.append(Fault(where, "expected an object", f'write workload "{service}" {{ directory = "..." }}'))
            continue
        fields = Fields(body, where=where, exact=True)
        found.append(_workload(service, fields, warn, doubt))
        fields.finish()
        top.faults += fields.faults
    return tuple(found)


def _workload(label: str, fields: Fields, warn: _Report, doubt: _Report) -> Workload:
    def command(key: str) -> tuple[str, ...]:
        return _command(fields, key, f"workload.{label}.{key}", warn, doubt)

    service, spiffe_id = _service(label, fields)
    workload = Workload(
        service=service,
        spiffe_id=spiffe_id,
        user=read_user(fields, "user"),
        group=read_group(fields, "group"),
        socket=_socket(fields),
        directory=absolute_path(fields, "directory"),
        key_mode=read_mode(fields, "key_mode") or _KEY_MODE,
        command=command("exec"),
        spread=read_seconds(fields, "exec_spread", high=_SPREAD_MAX) or _DEFAULTS["exec_spread"],
        offset=read_seconds(fields, "exec_offset", high=_SPREAD_MAX),
        pkcs12_password_file=absolute_path(fields, "pkcs12_password_file"),
        roots_command=command("exec_roots"),
        roots_spread=read_seconds(fields, "exec_roots_spread", high=_SPREAD_MAX) or _DEFAULTS["exec_roots_spread"],
        roots_offset=read_seconds(fields, "exec_roots_offset", high=_SPREAD_MAX),
        bundle_endpoint=read_address(fields, "bundle_endpoint", "0.0.0.0:8443"),
        check=_check_address(fields),
        self_reload=fields.flag("self_reload"),
    )
    _check_spread(fields, "exec", workload.command, workload.spread, workload.offset)
    _check_spread(fields, "exec_roots", workload.roots_command, workload.roots_spread, workload.roots_offset)
    if workload.user == _UNMAPPED_USER:
        fields.fault(
            "user", f"{_UNMAPPED_USER} (nobody) stands for many users", "let the service run as a user of its own"
        )
    if workload.key_mode & 0o007:
        fields.fault("key_mode", "everybody could read the private key", 'use "0600", or "0640" with a group')
    for key in ("key_mode", "exec", "exec_roots", "self_reload", "pkcs12_password_file"):
        if workload.directory is None and fields.has(key):
            fields.fault(key, "has no meaning without files", "set directory, too")
    return workload


def _service(label: str, fields: Fields) -> tuple[str, str]:
    """Return the name of a service, and its SPIFFE ID if that was given."""
    try:
        if is_spiffe_id(label):
            found = named_service(label)
            return found.service, found.uri
        check_service_name(label)
    except InvalidRequest as exc:
        fields.faults.append(Fault(f"workload.{label}", exc.detail))
    return label, ""


def _check_spread(fields: Fields, key: str, command: tuple[str, ...], spread: float, offset: float | None) -> None:
    if spread and not command:
        fields.fault(f"{key}_spread", f"has no meaning without {key}", f"set {key}, too")
    if offset is not None and offset >= spread:
        offset_key = f"{key}_offset"
        problem = f'"{fields.raw(offset_key)}" is not below {key}_spread'
        fields.fault(offset_key, problem, 'for three hosts, use the spread "3m" with "0s", "1m" and "2m"')


def _check_address(fields: Fields) -> tuple[str, int] | None:
    """Return the address of ``check``. Nothing is bound to it, so a wrong host would show only as a failing program."""
    example = "127.0.0.1:8443"
    address = read_address(fields, "check", example)
    if address is not None and not _HOST.fullmatch(address[0]):
        fields.fault("check", f'"{address[0]}" is no host name or IP address', f'write it as "{example}"')
    return address


def _socket(fields: Fields) -> Path | None:
    path = absolute_path(fields, "socket")
    if path is not None and len(os.fsencode(path)) > PATH_MAX:
        fields.fault("socket", f"{path} is too long", f"use up to {PATH_MAX} bytes")
    return path


def _check_together(top: Fields, settings: Settings) -> None:
    """Report the faults that concern several workloads, or a workload and the settings of the agent."""
    paths: dict[Path, str] = {} if settings.socket is None else {settings.socket: "socket"}
    listeners = {settings.metrics: "metrics_addr"}
    top.faults.extend(_id_faults(settings))
    for workload in settings.workloads:
        where = f"workload.{workload.service}"
        top.faults.extend(_path_faults(workload, where, paths))
        if workload.check and workload.directory is None and settings.state_file is None:
            problem = "the agent has no private place for the former leaves that it shows to the program"
            top.faults.append(Fault(f"{where}.check", problem, "set state_file, or directory"))
        if workload.bundle_endpoint is not None:
            top.faults.extend(
                _endpoint_faults(settings, workload.bundle_endpoint, f"{where}.bundle_endpoint", listeners)
            )
        elif not _has_consumer(settings, workload):
            problem = "nobody gets this identity"
            remedy = "set directory (-out) for files, socket for a socket of its own, or user for the shared socket"
            top.faults.append(Fault(where, problem, remedy))


def _id_faults(settings: Settings) -> Iterator[Fault]:
    """Yield the faults of SPIFFE IDs that need no server to be seen."""
    names = [each.service for each in settings.workloads]
    for each in settings.workloads:
        if each.spiffe_id and names.count(each.service) > 1:
            yield Fault(f"workload.{each.spiffe_id}", f'"{each.service}" has another block', "name it in one way")
        elif each.spiffe_id and settings.trust_domain not in ("", named_service(each.spiffe_id).trust_domain):
            problem = f'trust_domain is "{settings.trust_domain}"'
            yield Fault(f"workload.{each.spiffe_id}", problem, "give an ID of that trust domain")


def _path_faults(workload: Workload, where: str, taken: dict[Path, str]) -> Iterator[Fault]:
    """Enter the paths of a workload in ``taken``, each with its key. Yield a fault for a path that another key has."""
    for key, path in ((f"{where}.socket", workload.socket), (f"{where}.directory", workload.directory)):
        if path is not None and (first := taken.setdefault(path, key)) != key:
            yield Fault(key, f"{path} is also {first}", "give each its own path")


def _endpoint_faults(
    settings: Settings, address: tuple[str, int], key: str, taken: dict[tuple[str, int] | None, str]
) -> Iterator[Fault]:
    """Enter the address of a bundle endpoint in ``taken``, and yield the faults of this endpoint."""
    if (first := taken.setdefault(address, key)) != key:
        yield Fault(key, f"this address is also {first}", "give each its own port")
    if not (
        settings.state_file or settings.socket or any(each.directory or each.socket for each in settings.workloads)
    ):
        yield Fault(key, "the agent has no place for its state", "set state_file, or directory")


def _has_consumer(settings: Settings, workload: Workload) -> bool:
    """Return whether a program can get the identity: from files, from its own socket, or from the shared socket."""
    uses_shared_socket = workload.user is not None and settings.socket is not None
    return workload.directory is not None or workload.socket is not None or uses_shared_socket
