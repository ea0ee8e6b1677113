"""The settings of the signer, from its files. All faults are reported at once."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from caserver.client.client import ClientSettings
from caserver.common.pod_times import REFRESH_MARGIN, SECRET_DELAY
from caserver.common.settings import sources
from caserver.common.settings.log_settings import LOG_SETTINGS, read_log_level
from caserver.common.text.fields import Fields
from caserver.common.text.setting import Setting, Shape
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import InvalidConfig
from caserver.host.signer.rules import Rules, read_rules
from caserver.host.signer.secret_blocks import SecretBlock, read_secret_blocks
from caserver.host.workload.access import Access, HostKey, JoinedHost
from caserver.host.workload.access_settings import (
    absolute_path,
    file_keys,
    read_access,
    read_metrics,
    read_seconds,
    read_trust_domain,
)
from caserver.pki.effect_report import DUE_MAX

SIGNER_NAME = "caserver.internal/mesh"
REFRESH_AFTER = 3600  # seconds
SETTINGS = (
    Setting("servers", "The addresses of the caserver servers.", otherwise="required", shape=Shape.LIST),
    Setting(
        "ca_file",
        "A PEM file with the CA that has signed the HTTPS certificates of the servers.",
        otherwise="the CAs of the system",
    ),
    Setting(
        "token_file",
        "A file that contains the ACL token of the signer. The signer reads the file again for each request.",
    ),
    Setting(
        "login",
        "A block with `auth_method` and `bearer_token_file`, instead of a token. The signer [logs "
        "in](access-control.md#auth-methods) at this auth method with the JWT in this file.",
    ),
    Setting(
        "service",
        "A [rule](pods.md#rules) that gives one service name to the pods of the service accounts in `accounts`. "
        "Several accounts can share a service only if one block lists them all.",
    ),
    Setting(
        "namespace",
        "A [rule](pods.md#rules) for all pods of a Kubernetes namespace. The service name of a pod is `prefix`, "
        "followed by the name of the pod's service account. No prefix may begin with the prefix of another namespace.",
    ),
    Setting(
        "secret",
        "A [Secret](secrets.md) that the signer keeps, as `NAMESPACE/NAME`. The block has the `service` of its leaf, and "
        "may have a `check`: a list of `SERVICE:PORT` or `NAMESPACE/SERVICE:PORT`, whose endpoints the signer checks.",
    ),
    Setting(
        "secret_delay",
        "The time that a pod gets to load a changed Secret. A kubelet needs up to 90 seconds. After this time, a checked "
        "pod without the change counts as failing, and an unchecked pod counts as having the change.",
        default=float(SECRET_DELAY),
    ),
    Setting(
        "signer_name",
        "The name by which pods ask for this signer in their volumes. `rbac.yaml` must have the same name.",
        default=SIGNER_NAME,
    ),
    Setting(
        "refresh_after",
        "The age at which the leaf of a pod is replaced. The minimum is `10m`. A leaf is replaced after half of its "
        "lifetime at the latest.",
        default=float(REFRESH_AFTER),
    ),
    Setting(
        "cluster_name",
        "A name for this Kubernetes cluster, which the servers show with its pods. If you copy a Kubernetes cluster, "
        "give the copy another name. Otherwise each signer reports the pods of the other cluster as gone.",
    ),
    Setting(
        "trust_domain",
        "The signer accepts certificates only from this trust domain, so it never changes to another CA by mistake.",
        otherwise="the trust domain of the published roots",
    ),
    Setting(
        "metrics_addr", "The address and port on which the signer serves [`/metrics` and `/ready`](metrics.md#signers)."
    ),
    Setting(
        "kubernetes",
        "A block that says how to reach the API server of Kubernetes, with `address`, `ca_file` and `token_file`. "
        "Its `namespace` is that of the Lease by which signers choose the one that keeps the Secrets.",
        otherwise="the values that Kubernetes gives to the signer's pod",
    ),
    *LOG_SETTINGS,
)
_REFRESH_MAX = 91 * 86400  # the longest lifetime that a pod can ask for
_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_LABEL = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"
_SIGNER = re.compile(rf"{_LABEL}(?:\.{_LABEL})+/{_LABEL}(?:\.{_LABEL})*")


class APIServer(Struct, frozen=True):
    """The API server of Kubernetes."""

    address: str  # URL
    ca_file: Path
    token_file: Path
    namespace: str = ""  # of the signer; only Secrets need it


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
    secrets: tuple[SecretBlock, ...] = ()
    secret_delay: float = SECRET_DELAY  # seconds

    @property
    def serves_pods(self) -> bool:
        """Whether it answers kubelets and publishes the roots. Secrets alone need neither feature gates nor a ClusterRole."""
        return bool(self.rules.accounts or self.rules.prefixes) or not self.secrets


def read_settings(paths: Sequence[str], environ: Mapping[str, str], *, runs_here: bool = True) -> Settings:
    """Read files or directories of files; InvalidConfig with one fault a line. ``environ`` names the API server in a pod.

    Unless the signer ``runs_here``, the values that Kubernetes gives to its pod may be missing.
    """
    merged = sources.gather(paths, flags={}, environ={}, keys=file_keys(SETTINGS))
    top = Fields(merged.values, exact=True)
    refresh_after = read_seconds(top, "refresh_after", low=REFRESH_MARGIN, high=_REFRESH_MAX)
    secrets = read_secret_blocks(top)
    settings = Settings(
        access=read_access(top, ClientSettings()),
        endpoint=_endpoint(top, environ, needs_namespace=bool(secrets) and runs_here, needs_address=runs_here),
        rules=read_rules(top),
        signer_name=_signer_name(top),
        cluster_name=top.text("cluster_name") or "",
        refresh_after=int(refresh_after or REFRESH_AFTER),
        trust_domain=read_trust_domain(top),
        metrics=read_metrics(top),
        log_level=read_log_level(top),
        log_json=top.flag("log_json"),
        warnings=tuple(merged.warnings),
        secrets=secrets,
        secret_delay=read_seconds(top, "secret_delay", low=1, high=DUE_MAX) or SECRET_DELAY,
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


def _endpoint(top: Fields, environ: Mapping[str, str], *, needs_namespace: bool, needs_address: bool) -> APIServer:
    fields = Fields(top.mapping("kubernetes"), where="kubernetes", exact=True)
    host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "443")
    address = fields.text("address") or (host and f"https://{f'[{host}]' if ':' in host else host}:{port}")
    if needs_address and not address:
        fields.fault(
            "address", "missing", 'run the signer in a pod, or add kubernetes { address = "https://HOST:PORT" }'
        )
    elif address and not re.fullmatch(r"https://[^\s/?#@]+(/[^\s?#]*)?", address):
        fields.fault("address", "not the URL of an API server", 'write it as "https://HOST:PORT"')
    ca_file, token_file = absolute_path(fields, "ca_file"), absolute_path(fields, "token_file")
    namespace = fields.text("namespace") or (_own_namespace() if needs_namespace else "")
    if namespace and not re.fullmatch(_LABEL, namespace):
        fields.fault("namespace", f'"{namespace}" is not a namespace', 'write it as "caserver"')
    elif needs_namespace and not namespace:
        fields.fault("namespace", "missing", 'run the signer in a pod, or add kubernetes { namespace = "caserver" }')
    fields.finish()
    top.faults += fields.faults
    return APIServer(address.rstrip("/"), ca_file or _ACCOUNT / "ca.crt", token_file or _ACCOUNT / "token", namespace)


def _own_namespace() -> str:
    try:
        return read_text(_ACCOUNT / "namespace").strip()
    except Unreadable:
        return ""
