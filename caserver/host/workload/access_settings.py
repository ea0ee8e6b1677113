"""Readers of the settings that every process beside the servers has: servers, credentials, trust domain and metrics."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from caserver.client.client import Client, ClientError, ClientSettings
from caserver.common.settings.sources import Keys
from caserver.common.text.fields import Fields
from caserver.common.text.setting import Setting, Shape, keys_of
from caserver.common.text.text_files import path_setting
from caserver.host.workload.access import Access, HostKey, JoinedHost, PlatformLogin

_PORT = re.compile(r"(?:\[(?P<ip>[0-9A-Fa-f:.]+)\]|(?P<host>[^:\s]+)):(?P<port>[0-9]{1,5})")
_TRUST_DOMAIN = re.compile(r"[a-z0-9._-]+")  # SPIFFE-ID 2.1
_PASSWORD_FILE = "pkcs12_password_file"  # noqa: S105 - a key
_SECRET_FILES = ("token_file", "join_file", "bearer_token_file", "jwt_file", "key_file", _PASSWORD_FILE)
CREDENTIALS = ("token_file", "login", "join", "state_dir")


def file_keys(settings: Sequence[Setting]) -> Keys:
    """Return the keys of a program that takes no settings from environment variables."""
    return Keys(scalars=(), lists=keys_of(settings, Shape.LIST), open_tables=(), others=keys_of(settings))


def read_access(top: Fields, client: ClientSettings, token_file: Path | None = None) -> Access:
    """Return how to call the servers. ``client`` and ``token_file`` apply where nothing else is given."""
    credentials = _credentials(top) or token_file
    if is_joined := isinstance(credentials, JoinedHost):
        client = replace(client, https=True, verify=True)
        if any(each.lower().startswith("http://") for each in top.texts("servers")):
            top.fault("servers", "a host with state_dir needs HTTPS", "write https://, or remove servers")
    return Access(
        servers=_servers(top, client, () if is_joined else (client.address,)),
        client=replace(client, ca_file=absolute_path(top, "ca_file") or client.ca_file),
        credentials=credentials,
    )


def _servers(top: Fields, client: ClientSettings, default: tuple[str, ...]) -> tuple[str, ...]:
    found = top.texts("servers") or default
    for each in found:
        try:
            Client(replace(client, address=each))
        except ClientError as exc:
            top.fault("servers", str(exc), exc.remedy)
    return found


def _credentials(top: Fields) -> Path | PlatformLogin | HostKey | JoinedHost | None:
    """Return the only one of ``token_file``, ``login``, ``join`` and ``state_dir``, or None."""
    given = [key for key in CREDENTIALS if top.has(key)]
    if len(given) > 1:
        top.fault(given[1], f"cannot be used together with {given[0]}", "keep one of them")
    token_file, state_dir, join_file = (absolute_path(top, key) for key in ("token_file", "state_dir", "join_file"))
    if state_dir is not None:
        return JoinedHost(state_dir, join_file)
    if join_file is not None:
        top.fault("join_file", "needs state_dir", "add -state-dir=/var/lib/caserver-workload")
    if top.has("login"):
        login = _block(top, "login", "auth_method", "bearer_token_file")
        auth_method, bearer_token_file = login.text("auth_method"), absolute_path(login, "bearer_token_file")
        login.finish()
        return PlatformLogin(auth_method or "", bearer_token_file or Path())
    if top.has("join"):
        join = _block(top, "join", "token_file", "key_file")
        join_token_file, key_file = absolute_path(join, "token_file"), absolute_path(join, "key_file")
        join.finish()
        return HostKey(join_token_file or Path(), key_file or Path())
    return token_file


def _block(top: Fields, key: str, *required: str) -> Fields:
    """Return a reader of a block that needs these keys; its faults count for ``top``."""
    fields = Fields(top.mapping(key), where=key, exact=True)
    fields.faults = top.faults
    for each in required:
        if not fields.has(each):
            fields.fault(each, "missing", f'add {each} = "..."')
    return fields


def read_trust_domain(top: Fields) -> str:
    """Return the only trust domain to accept; empty if none is given."""
    text = top.text("trust_domain") or ""
    if text and not _TRUST_DOMAIN.fullmatch(text):
        top.fault("trust_domain", f'"{text}" is not a trust domain', "copy TrustDomain from /v1/connect/ca/roots")
    return text


def read_metrics(top: Fields) -> tuple[str, int] | None:
    """Return host and port of the pages for Prometheus and probes."""
    return read_address(top, "metrics_addr", "127.0.0.1:8510")


def read_address(fields: Fields, key: str, example: str) -> tuple[str, int] | None:
    """Return host and port of a listener; None if they are missing or have a fault."""
    text = fields.text(key)
    if not text:
        return None
    found = _PORT.fullmatch(text)
    if found is None or not 0 < int(found["port"]) < 1 << 16:
        fields.fault(key, f'"{text}" is not an address with a port', f'write it as "{example}"')
        return None
    return found["ip"] or found["host"], int(found["port"])


def read_seconds(fields: Fields, key: str, *, low: float = 0, high: float) -> float | None:
    """Return a duration; None if it is missing or has a fault."""
    given = fields.raw(key)
    if given and type(given) in (int, float):  # it would count as nanoseconds
        fields.fault(key, f"{given} has no unit", f'write "{given}s" for seconds')
        return None
    seconds = fields.duration(key, -1.0, low=low, high=high)
    return None if seconds < 0 else seconds


def absolute_path(fields: Fields, key: str) -> Path | None:
    """Return a path, which must be absolute; None if it is missing."""
    text = fields.text(key)
    if not text:
        return None
    may_be_secret = key in _SECRET_FILES
    if key in (*_SECRET_FILES, "ca_file") and not path_setting(fields, key, any_form=key == _PASSWORD_FILE):
        return Path("/")  # there is a fault; the setting still counts as given
    if not Path(text).is_absolute():
        shown = "the value" if may_be_secret else f'"{text}"'
        fields.fault(key, f"{shown} is not absolute", "write the whole path" + " of the file" * may_be_secret)
    return Path(text)
