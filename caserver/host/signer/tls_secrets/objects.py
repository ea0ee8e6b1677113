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
    config_map: _Reference | None = None
    downward_api: _Reference | None = field(default=None, name="downwardAPI")
    image: _Reference | None = None
    secret: _Reference | None = None
    secret_ref: _Reference | None = None
    secret_key_ref: _Reference | None = None
    projected: _Source | None = None
    value_from: _Source | None = None
    sources: tuple[_Source, ...] | None = None

    @property
    def is_read_only(self) -> bool:
        """Whether the kubelet fills this volume, so that no mount can write to it."""
        return any((self.secret, self.projected, self.config_map, self.downward_api, self.image))

    def secrets(self) -> Iterator[str]:
        if reference := self.secret or self.secret_ref or self.secret_key_ref:
            yield reference.secret_name or reference.name
        for inner in filter(None, (self.projected, self.value_from, *(self.sources or ()))):
            yield from inner.secrets()


class _Mount(Shape, frozen=True):
    name: str
    sub_path: str = ""
    sub_path_expr: str = ""
    read_only: bool = False


class _Container(Shape, frozen=True):
    name: str = ""
    volume_mounts: tuple[_Mount, ...] = ()
    env: tuple[_Source, ...] = ()
    env_from: tuple[_Source, ...] = ()
    restart_policy: str = ""  # Always makes an init container a sidecar


class _PodSpec(Shape, frozen=True):
    volumes: tuple[_Source, ...] = ()
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()


class _Run(Shape, frozen=True):
    started_at: datetime | None = None
    exit_code: int = 0


class _State(Shape, frozen=True):
    running: _Run | None = None
    terminated: _Run | None = None

    def read_at(self, *, prepares: bool) -> float:
        """Return the start of the run whose files are in use. A container that will run again reads them again."""
        has_result = prepares and self.terminated is not None and not self.terminated.exit_code
        run = self.terminated if has_result else self.running
        return run.started_at.timestamp() if run and run.started_at else inf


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
        """The Secrets in its volumes and variables, each with the epoch seconds of its oldest copy; infinite without one.

        Kubernetes never updates a variable, or a file with subPath. An init container that can write to a shared volume may have
        left a copy there, such as a Java keystore, whatever else the pod mounts.
        """
        spec = self.spec
        statuses = *self.status.container_statuses, *self.status.init_container_statuses
        states = {status.name: status.state for status in statuses}
        found = {name: inf for volume in spec.volumes for name in volume.secrets()}
        for container in (*spec.containers, *spec.init_containers):
            prepares = container in spec.init_containers and container.restart_policy != "Always"
            if prepares and not self._can_pass_on(container):
                continue
            mounts = {each.name for each in container.volume_mounts if prepares or each.sub_path or each.sub_path_expr}
            copies = *(volume for volume in spec.volumes if volume.name in mounts), *container.env, *container.env_from
            copied_at = states.get(container.name, _State()).read_at(prepares=prepares)
            found |= {name: min(found.get(name, inf), copied_at) for source in copies for name in source.secrets()}
        return found

    def _can_pass_on(self, container: _Container) -> bool:
        """Return whether a container can write to a volume that another container mounts."""
        spec = self.spec
        others = (other for other in (*spec.containers, *spec.init_containers) if other is not container)
        shared = {mount.name for other in others for mount in other.volume_mounts}
        shared -= {volume.name for volume in spec.volumes if volume.is_read_only}
        return any(mount.name in shared and not mount.read_only for mount in container.volume_mounts)
