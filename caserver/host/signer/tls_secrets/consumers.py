"""Finds the pods that use a Secret: the endpoints of its checked Services, and the other pods that mount it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from math import inf

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.effect import Doubt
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
_PODS = Resource("pods", RUNNING, pause=20.0)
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
    doubt: Doubt = Doubt.UNCHECKED  # graver if the port of a check does not exist, or if the list of pods is forbidden


class _Pod(Struct, frozen=True):
    consumer: Consumer
    secrets: Mapping[str, float]


class _Slice(Struct, frozen=True):
    service: str
    family: str
    ports: tuple[Port, ...]
    endpoints: tuple[Endpoint, ...]


class _Pods:
    """The pods of one namespace."""

    def __init__(self, dependencies: Dependencies, namespace: str, on_change: Callable[[], object]) -> None:
        self._on_change = on_change
        self._of_secret: dict[str, dict[str, Consumer]] | None = None  # None after a change
        self.mirror = Mirror(dependencies, namespace, _PODS, read=_read_pod, on_change=self._changed)

    def using(self, secret: str) -> Mapping[str, Consumer]:
        """Return the pods whose volumes or variables name a Secret, by UID."""
        if self._of_secret is None:
            self._of_secret = defaultdict(dict)
            for pod in self.mirror.objects.values():
                for name, copied_at in pod.secrets.items():
                    self._of_secret[name][pod.consumer.uid] = replace(pod.consumer, copied_at=copied_at)
        return self._of_secret.get(secret, {})

    def _changed(self, _name: str) -> None:
        self._of_secret = None
        self._on_change()


class _Services:
    """The Services and endpoints of one namespace."""

    def __init__(self, dependencies: Dependencies, name: str, pods: _Pods, on_change: Callable[[], object]) -> None:
        self._name = name
        self._on_change = on_change
        self._services = Mirror(dependencies, name, _SERVICES, read=_read_ports, on_change=self._changed)
        self._slices = Mirror(dependencies, name, _SLICES, read=_read_slice, on_change=self._changed)
        self._pods = pods.mirror
        self.mirrors = self._services, self._slices
        self._of_service: dict[str, list[_Slice]] | None = None  # None after a change

    def port_of(self, check: ServicePort) -> Port | None:
        """Return the port that a check means; None if the Service or the port does not exist."""
        ports = (port for port in self._services.objects.get(check.name, ()) if port.protocol == "TCP")
        return next((port for port in ports if check.port in (port.name, str(port.port))), None)

    def endpoints(self, check: ServicePort) -> list[Consumer]:
        """Return the endpoints of a Service, whatever their state; at least one. A pod with two addresses counts once."""
        if (port := self.port_of(check)) is None:
            return [Consumer(doubt=Doubt.PORT_CLOSED)]
        found = dict[object, Consumer]()
        for family in _FAMILIES:
            for consumer in self._addressed(check.name, family, port.name):
                found.setdefault(consumer.uid or consumer.address, consumer)
        return [*found.values()] or [Consumer()]

    def _addressed(self, service: str, family: str, port_name: str) -> Iterator[Consumer]:
        if self._of_service is None:
            self._of_service = defaultdict(list)
            for part in self._slices.objects.values():
                self._of_service[part.service].append(part)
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
        self._of_service = None
        self._on_change()


class Consumers:
    """The programs of all Secrets. It needs the pods of each namespace, and Services only where a check names one."""

    def __init__(
        self, dependencies: Dependencies, blocks: Sequence[SecretBlock], on_change: Callable[[str], object]
    ) -> None:
        """``on_change`` gets the name of a namespace."""
        self._pods = {
            name: _Pods(dependencies, name, partial(on_change, name))
            for name in sorted({name for block in blocks for name in block.pod_namespaces})
        }
        self._services = {
            name: _Services(dependencies, name, self._pods[name], partial(on_change, name))
            for name in sorted({check.namespace for block in blocks for check in block.checks})
        }
        self.mirrors = [
            *(pods.mirror for pods in self._pods.values()),
            *(mirror for services in self._services.values() for mirror in services.mirrors),
        ]

    def of(self, block: SecretBlock) -> list[Consumer]:
        """Return all programs that a change must wait for; at least one.

        A pod that only calls others has no endpoint. If the check of the other pods spoke for it, a revocation would cut it off.
        Without a check, a program may also read the Secret through the API, as an ingress controller does.
        """
        if self._is_excused(block):
            return [Consumer(doubt=Doubt.PODS_UNSEEN)]
        using = self._pods[block.namespace].using(block.name)
        endpoints = [
            replace(endpoint, copied_at=using.get(endpoint.uid, endpoint).copied_at)
            for check in block.checks
            for endpoint in self._services[check.namespace].endpoints(check)
        ]
        checked = {endpoint.uid for endpoint in endpoints}
        others = [pod for uid, pod in using.items() if uid not in checked]
        return [*others, *endpoints] if block.checks else [Consumer(), *others]

    def are_unknown(self, block: SecretBlock) -> bool:
        """Return whether a list has failed, so that ``of`` may lack a pod that a change must wait for."""
        of_pods = (self._pods[name].mirror for name in block.pod_namespaces)
        of_checks = (mirror for check in block.checks for mirror in self._services[check.namespace].mirrors)
        return not self._is_excused(block) and any(mirror.is_stale for mirror in (*of_pods, *of_checks))

    def has_port(self, check: ServicePort) -> bool:
        """Return whether the Service and the port of a check exist."""
        return self._services[check.namespace].port_of(check) is not None

    def _is_excused(self, block: SecretBlock) -> bool:
        """Return whether a Secret goes on without the list of its pods, which the signer has never had.

        The roles of release 0.5.0 allow that list only for a check, and such an installation must keep working. A right that
        ends later excuses nothing: a revocation would finish over a pod that is known to have a copy.
        """
        return not block.checks and self._pods[block.namespace].mirror.is_forbidden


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
