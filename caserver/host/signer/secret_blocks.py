"""The blocks ``secret`` in the settings of the signer."""

from __future__ import annotations

import re

from msgspec import Struct

from caserver.common.text.fields import Fault, Fields
from caserver.host.signer.rules import NAMESPACE, blocks, check_service
from caserver.pki.effect_report import CONFIGURED_MAX

SECRETS_MAX = CONFIGURED_MAX  # the signer must list all its services in one report
_NAME_MAX = 253  # characters
_SECRET = re.compile(rf"({NAMESPACE})/([a-z0-9]+(?:(?:-+|\.)[a-z0-9]+)*)")
_CHECK = re.compile(rf"(?:({NAMESPACE})/)?({NAMESPACE}):({NAMESPACE})")


class ServicePort(Struct, frozen=True):
    """A port of a Service of Kubernetes."""

    namespace: str
    name: str
    port: str  # its number or name

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}:{self.port}"


class SecretBlock(Struct, frozen=True):
    """A Secret that the signer keeps."""

    namespace: str
    name: str
    service: str
    checks: tuple[ServicePort, ...] = ()

    @property
    def title(self) -> str:
        """Namespace and name."""
        return f"{self.namespace}/{self.name}"

    @property
    def pod_namespaces(self) -> set[str]:
        """The namespaces in which the signer looks for its pods."""
        return {self.namespace, *(check.namespace for check in self.checks)}


def read_secret_blocks(top: Fields) -> tuple[SecretBlock, ...]:
    """Return the Secrets; their faults count for ``top``."""
    if (count := len(top.mapping("secret"))) > SECRETS_MAX:
        top.fault("secret", f"there are {count} Secrets", f"give one signer at most {SECRETS_MAX}")
        return ()
    found = list[SecretBlock]()
    homes = dict[str, str]()  # the namespace of each service
    for title, fields in blocks(top, "secret", 'service = "NAME"'):
        named = _SECRET.fullmatch(title) if len(title.partition("/")[2]) <= _NAME_MAX else None
        if named is None:
            remedy = 'write it as "NAMESPACE/NAME", in lower case'
            top.faults.append(Fault(f"secret.{title}", "not the name of a Secret", remedy))
        namespace, name = named.groups() if named else ("", "")
        service = _service(fields)
        # They would share a key. And if one namespace left the settings, the other one would confirm changes for it.
        if service and namespace and homes.setdefault(service, namespace) != namespace:
            remedy = "give each namespace services of its own; `caserver services set -shared` lets them share a name"
            fields.fault("service", f"{service} also has a Secret in the namespace {homes[service]}", remedy)
        found.append(SecretBlock(namespace, name, service, _checks(fields, namespace)))
    return tuple(found)


def _service(fields: Fields) -> str:
    service = fields.text("service")
    if service is not None:
        check_service(fields, "service", service)
    elif not fields.has("service"):
        fields.fault("service", "missing", 'add service = "NAME", the service of its leaf')
    return service or ""


def _checks(fields: Fields, namespace: str) -> tuple[ServicePort, ...]:
    found = list[ServicePort]()
    for text in fields.texts("check"):
        if parts := _CHECK.fullmatch(text):
            found.append(ServicePort(parts[1] or namespace, parts[2], parts[3]))
        else:
            remedy = 'write it as "web:8443", or with its namespace as "ingress/traefik:websecure"'
            fields.fault("check", f'"{text}" is not a Service of Kubernetes with a port', remedy)
    return tuple(dict.fromkeys(found))
