"""The settings of the signer, from its files. All faults are reported at once."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from caserver.client.client import ClientSettings
from caserver.common.pod_times import REFRESH_MARGIN
from caserver.common.settings import sources
from caserver.common.settings.log_settings import read_log_level
from caserver.common.text.fields import Fields
from caserver.errors import InvalidConfig
from caserver.host.signer.rules import Rules, read_rules
from caserver.host.workload.access import Access, HostKey, JoinedHost
from caserver.host.workload.access_settings import (
    KEYS,
    absolute_path,
    read_access,
    read_metrics,
    read_seconds,
    read_trust_domain,
)

SIGNER_NAME = "caserver.internal/mesh"
REFRESH_AFTER = 3600  # seconds
_REFRESH_MAX = 91 * 86400  # the longest lifetime that a pod can ask for
_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_LABEL = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"
_SIGNER = re.compile(rf"{_LABEL}(?:\.{_LABEL})+/{_LABEL}(?:\.{_LABEL})*")


class APIServer(Struct, frozen=True):
    """The API server of Kubernetes."""

    address: str  # URL
    ca_file: Path
    token_file: Path


class Settings(Struct, frozen=True):
    """The checked settings of one signer."""

    access: Access
    endpoint: APIServer
    rules: Rules
    signer_name: str = SIGNER_NAME
    cluster_name: str = ""
    refresh_after: int = REFRESH_AFTER  # seconds
    trust_domain: str = ""  # the only one to accept; empty: that of the published roots
    metrics: tuple[str, int] | None = None  # host and port
    log_level: str = "info"
    log_json: bool = False
    warnings: tuple[str, ...] = ()


def read_settings(paths: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Read files or directories of files; InvalidConfig with one fault a line. ``environ`` names the API server in a pod."""
    merged = sources.gather(paths, flags={}, environ={}, keys=KEYS)
    top = Fields(merged.values, exact=True)
    refresh_after = read_seconds(top, "refresh_after", low=REFRESH_MARGIN, high=_REFRESH_MAX)
    settings = Settings(
        access=read_access(top, ClientSettings()),
        endpoint=_endpoint(top, environ),
        rules=read_rules(top),
        signer_name=_signer_name(top),
        cluster_name=top.text("cluster_name") or "",
        refresh_after=int(refresh_after or REFRESH_AFTER),
        trust_domain=read_trust_domain(top),
        metrics=read_metrics(top),
        log_level=read_log_level(top),
        log_json=top.flag("log_json"),
        warnings=tuple(merged.warnings),
    )
    top.finish()
    if not top.has("servers") and not merged.incomplete:
        top.fault("servers", "missing", 'add servers = ["https://caserver:8501"]')
    if isinstance(settings.access.credentials, JoinedHost | HostKey):
        top.fault("state_dir" if top.has("state_dir") else "join", "a signer cannot join", "use token_file or login")
    if settings.cluster_name and not re.fullmatch(_LABEL, settings.cluster_name):
        top.fault("cluster_name", f'"{settings.cluster_name}" is not a DNS label', 'write it as "prod-eu"')
    if faults := [*merged.faults, *map(merged.located, top.faults)]:
        raise InvalidConfig("\n".join(map(str, faults)))
    return settings


def _signer_name(top: Fields) -> str:
    name = top.text("signer_name") or SIGNER_NAME
    if not _SIGNER.fullmatch(name) or f".{name.partition('/')[0]}".endswith(".kubernetes.io"):
        top.fault("signer_name", f'"{name}" is not a name for a signer', 'use your domain, as in "example.com/mesh"')
    return name


def _endpoint(top: Fields, environ: Mapping[str, str]) -> APIServer:
    fields = Fields(top.mapping("kubernetes"), where="kubernetes", exact=True)
    host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "443")
    address = fields.text("address") or (host and f"https://{f'[{host}]' if ':' in host else host}:{port}")
    if not address:
        fields.fault(
            "address", "missing", 'run the signer in a pod, or add kubernetes { address = "https://HOST:PORT" }'
        )
    elif not re.fullmatch(r"https://[^\s/?#@]+(/[^\s?#]*)?", address):
        fields.fault("address", "not the URL of an API server", 'write it as "https://HOST:PORT"')
    ca_file, token_file = absolute_path(fields, "ca_file"), absolute_path(fields, "token_file")
    fields.finish()
    top.faults += fields.faults
    return APIServer(address.rstrip("/"), ca_file or _ACCOUNT / "ca.crt", token_file or _ACCOUNT / "token")
