"""The objects of Kubernetes that Secrets need, with the members that the signer reads."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from math import inf

from msgspec import field

from caserver.host.signer.objects import Metadata, Object, Owned, Shape

SERVICE_LABEL = "kubernetes.io/service-name"  # of an EndpointSlice


class SecretObject(Object, frozen=True):
    """A Secret."""

    data: dict[str, bytes] = field(default_factory=dict)

    def __repr__(self) -> str:
        return f"Secret({self.metadata.name})"


class LeaseSpec(Shape, frozen=True):
    """The holder of a Lease."""

    holder_identity: str = ""


class LeaseObject(Object, frozen=True):
    """A Lease."""

    spec: LeaseSpec = LeaseSpec()


class Port(Shape, frozen=True):
    """A port of a Service, or the port with the same name at its endpoints."""

    name: str = ""
    port: int = 0
    protocol: str = "TCP"


class ServiceSpec(Shape, frozen=True):
    """The ports of a Service."""

    ports: tuple[Port, ...] = ()


class Service(Object, frozen=True):
    """A Service."""

    spec: ServiceSpec = ServiceSpec()


class Conditions(Shape, frozen=True):
    """The state of an endpoint."""

    ready: bool = True


class Endpoint(Shape, frozen=True):
    """One address behind a Service."""

    addresses: tuple[str, ...]
    conditions: Conditions = Conditions()
    target_ref: Metadata = Metadata()


class EndpointSlice(Object, frozen=True):
    """Some endpoints of a Service, also unready and terminating ones."""

    address_type: str
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[Port, ...] | None = None


class _Reference(Shape, frozen=True):
    name: str = ""
    secret_name: str = ""  # in a plain volume


class _Source(Shape, frozen=True):
    """A volume, a part of a projected volume, or a variable. Each has one of these members at most."""

    name: str = ""
    secret: _Reference | None = None
    secret_ref: _Reference | None = None
    secret_key_ref: _Reference | None = None
    projected: _Source | None = None
    value_from: _Source | None = None
    sources: tuple[_Source, ...] | None = None

    def secrets(self) -> Iterator[str]:
        if reference := self.secret or self.secret_ref or self.secret_key_ref:
            yield reference.secret_name or reference.name
        for inner in filter(None, (self.projected, self.value_from, *(self.sources or ()))):
            yield from inner.secrets()


class _Mount(Shape, frozen=True):
    name: str
    sub_path: str = ""
    sub_path_expr: str = ""


class _Container(Shape, frozen=True):
    name: str = ""
    volume_mounts: tuple[_Mount, ...] = ()
    env: tuple[_Source, ...] = ()
    env_from: tuple[_Source, ...] = ()


class _PodSpec(Shape, frozen=True):
    volumes: tuple[_Source, ...] = ()
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()


class _Running(Shape, frozen=True):
    started_at: datetime | None = None


class _State(Shape, frozen=True):
    running: _Running = _Running()


class _ContainerStatus(Shape, frozen=True):
    name: str = ""
    state: _State = _State()


class _PodStatus(Shape, frozen=True):
    container_statuses: tuple[_ContainerStatus, ...] = ()
    init_container_statuses: tuple[_ContainerStatus, ...] = ()


class PodWithSecrets(Owned, frozen=True):
    """A pod."""

    spec: _PodSpec
    status: _PodStatus = _PodStatus()

    @property
    def secrets(self) -> dict[str, float]:
        """The Secrets in its volumes and variables, each with the epoch seconds at which a running container has copied it.

        Kubernetes never updates a variable, or a file with subPath. Without such a copy, the time is infinite.
        """
        found = {name: inf for volume in self.spec.volumes for name in volume.secrets()}
        statuses = *self.status.container_statuses, *self.status.init_container_statuses
        started = {status.name: status.state.running.started_at for status in statuses}
        for container in (*self.spec.containers, *self.spec.init_containers):
            at = started.get(container.name)
            for name in self._copied_by(container):
                found[name] = min(found.get(name, inf), at.timestamp() if at else inf)
        return found

    def _copied_by(self, container: _Container) -> Iterator[str]:
        parts = {mount.name for mount in container.volume_mounts if mount.sub_path or mount.sub_path_expr}
        volumes = (volume for volume in self.spec.volumes if volume.name in parts)
        for source in (*volumes, *container.env, *container.env_from):
            yield from source.secrets()
