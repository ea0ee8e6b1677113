"""Finds the pods that use a Secret: the endpoints of its checked Services, and the other pods that mount it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from math import inf

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from caserver.host.signer.api import RUNNING, decoded
from caserver.host.signer.part import Dependencies
from caserver.host.signer.rules import OBJECT_NAME
from caserver.host.signer.secret_blocks import SecretBlock, ServicePort
from caserver.host.signer.tls_secrets.mirror import Mirror, Resource
from caserver.host.signer.tls_secrets.objects import (
    SERVICE_LABEL,
    Endpoint,
    EndpointSlice,
    PodWithSecrets,
    Port,
    Service,
)

_SERVICES = Resource("services")
_SLICES = Resource("endpointslices", api="/apis/discovery.k8s.io/v1")
_PODS = Resource("pods", RUNNING)
_FAMILIES = ("IPv4", "IPv6")  # in the order of preference; a name could lead anywhere


class Consumer(Struct, frozen=True):
    """A program that may have the Secret. Without a pod and an address, it stands for programs that the signer cannot see."""

    pod: str = ""  # NAMESPACE/NAME
    uid: str = ""
    workload: str = ""
    created_at: float = 0.0  # epoch seconds of Kubernetes
    copied_at: float = inf  # the same; it keeps the Secret of that time until its restart
    address: tuple[str, int] | None = None  # at which it can be checked
    is_ready: bool = False
    lacks_port: bool = False  # the Service or the port of a check does not exist


class _Pod(Struct, frozen=True):
    consumer: Consumer
    secrets: Mapping[str, float]


class _Slice(Struct, frozen=True):
    service: str
    family: str
    ports: tuple[Port, ...]
    endpoints: tuple[Endpoint, ...]


class Namespace:
    """The Services, endpoints and pods of one namespace."""

    def __init__(self, dependencies: Dependencies, name: str, on_change: Callable[[], object]) -> None:
        self._name = name
        self._on_change = on_change
        self._services = Mirror(dependencies, name, _SERVICES, read=_read_ports, on_change=self._changed)
        self._slices = Mirror(dependencies, name, _SLICES, read=_read_slice, on_change=self._changed)
        self._pods = Mirror(dependencies, name, _PODS, read=_read_pod, on_change=self._changed)
        self.mirrors = self._services, self._slices, self._pods
        self._is_indexed = False
        self._of_service = defaultdict[str, list[_Slice]](list)
        self._of_secret = defaultdict[str, list[Consumer]](list)

    @property
    def is_stale(self) -> bool:
        """Whether there may be pods that the signer does not know."""
        return any(mirror.is_stale for mirror in self.mirrors)

    def mounting(self, secret: str) -> list[Consumer]:
        """Return the pods whose volumes or variables name a Secret."""
        self._index()
        return self._of_secret.get(secret, [])

    def port_of(self, check: ServicePort) -> Port | None:
        """Return the port that a check means; None if the Service or the port does not exist."""
        ports = (port for port in self._services.objects.get(check.name, ()) if port.protocol == "TCP")
        return next((port for port in ports if check.port in (port.name, str(port.port))), None)

    def endpoints(self, check: ServicePort) -> list[Consumer]:
        """Return the endpoints of a Service, whatever their state; at least one. A pod with two addresses counts once."""
        if (port := self.port_of(check)) is None:
            return [Consumer(lacks_port=True)]
        self._index()
        found = dict[object, Consumer]()
        for family in _FAMILIES:
            for consumer in self._addressed(check.name, family, port.name):
                found.setdefault(consumer.uid or consumer.address, consumer)
        return [*found.values()] or [Consumer()]

    def _addressed(self, service: str, family: str, port_name: str) -> Iterator[Consumer]:
        for part in self._of_service.get(service, ()):
            number = next((port.port for port in part.ports if port.name == port_name), 0)
            for endpoint in part.endpoints if number and part.family == family else ():
                yield self._consumer(endpoint, number)

    def _consumer(self, endpoint: Endpoint, port: int) -> Consumer:
        target = endpoint.target_ref
        title = f"{self._name}/{target.name}"
        known = self._pods.objects.get(target.name)
        if known is not None and known.consumer.uid == target.uid:
            consumer = known.consumer
        else:  # the author of an EndpointSlice can write any name
            consumer = Consumer(title if OBJECT_NAME.fullmatch(title) else "", target.uid)
        return replace(consumer, address=(endpoint.addresses[0], port), is_ready=endpoint.conditions.ready)

    def _changed(self, _name: str) -> None:
        self._is_indexed = False
        self._on_change()

    def _index(self) -> None:
        if self._is_indexed:
            return
        self._of_service.clear()
        self._of_secret.clear()
        for part in self._slices.objects.values():
            self._of_service[part.service].append(part)
        for pod in self._pods.objects.values():
            for secret, copied_at in pod.secrets.items():
                self._of_secret[secret].append(replace(pod.consumer, copied_at=copied_at))
        self._is_indexed = True


def consumers_of(block: SecretBlock, namespaces: Mapping[str, Namespace]) -> list[Consumer]:
    """Return all programs that a change must wait for; at least one.

    A pod that only calls others has no endpoint. If the check of the other pods spoke for it, a revocation would cut it off.
    """
    if not block.checks:
        return [Consumer()]
    found = [consumer for check in block.checks for consumer in namespaces[check.namespace].endpoints(check)]
    checked = {consumer.uid for consumer in found}
    return [*(pod for pod in namespaces[block.namespace].mounting(block.name) if pod.uid not in checked), *found]


def _read_ports(data: msgspec.Raw) -> tuple[Port, ...]:
    return decoded(data, Service).spec.ports


def _read_slice(data: msgspec.Raw) -> _Slice:
    found = decoded(data, EndpointSlice)
    endpoints = tuple(endpoint for endpoint in found.endpoints or () if endpoint.addresses)
    return _Slice(found.metadata.labels.get(SERVICE_LABEL, ""), found.address_type, found.ports or (), endpoints)


def _read_pod(data: msgspec.Raw) -> _Pod:
    pod = decoded(data, PodWithSecrets)
    metadata = pod.metadata
    created_at = metadata.creation_timestamp.timestamp() if metadata.creation_timestamp else 0.0
    return _Pod(Consumer(f"{metadata.namespace}/{metadata.name}", metadata.uid, pod.workload, created_at), pod.secrets)
