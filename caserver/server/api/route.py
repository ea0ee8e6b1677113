"""Declaration of a route: handler, permission, limits, and the types and parameters that the OpenAPI document shows."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Literal

from msgspec import Struct, field

from caserver.server.acl.permissions import Permission
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.documents.ca import Duration, Index
from caserver.server.operations.request import Request

KIB = 1024
BODY_MAX = 64 * KIB
LARGE_BODY_MAX = 512 * KIB  # a hundred CSRs of pods, or the longest rules with every character escaped
SIGN_BODY_MAX = 1280 * KIB  # a hundred CSRs with ML-DSA-87 keys and the longest names

Handler = Callable[[NodeView, Call], Awaitable[Reply]]
Admission = Callable[[NodeView, Call], Awaitable[None]]
Ready = Callable[[NodeView, Call], Reply | None]


class Parameter(Struct, frozen=True):
    """Query parameter of an operation; ``type`` is the Python type that describes its values."""

    name: str
    description: str
    type: Any = str


Present = Literal["", "true"]
Switch = Literal["", "true", "false", "1", "0", "t", "f"]
FRESHNESS = (
    Parameter("stale", "Accepts the state of this server.", Present),
    Parameter("consistent", "A quorum confirms that the answer is the latest.", Present),
    Parameter("max_stale", "Like stale, if the last contact with the leader is not longer ago than this.", Duration),
)
BLOCKING = (
    Parameter("index", "Waits until the index of the answer is greater.", Index),
    Parameter("wait", "Maximum wait: 5m by default, 10m at most.", Duration),
)
READ = (*FRESHNESS, *BLOCKING)
SAME_INDEX = Parameter("cas", "ModifyIndex that the object must still have; 0 if it must not exist.", Index)
SAME_CHECKSUM = Parameter("cas", "Checksum that the object must still have.", Index)
PLAN = Parameter("plan", "Answers what would happen, and changes nothing.", Switch)


def needs(request: type[Request[Any]]) -> Permission | None:
    """Return the permission of a route that sends ``request`` to the leader."""
    return request.operation.permission


class Route(Struct, frozen=True):
    """One method of a path.

    ``permission`` is what a caller needs while ACLs are on. The server checks it before it reads a body; the leader checks
    every write again. A permission for a service is checked for any service first, then for the one in the request.

    ``answer`` and ``takes`` are the types of the JSON bodies; a tuple lists alternatives.
    """

    method: str
    path: str
    handler: Handler
    permission: Permission | None = None
    answer: Any = None
    takes: Any = None
    media_answer: str = ""  # media type of another form of the answer
    media_takes: str = ""  # media type of another form of the request body
    variable: str = ""  # name of the rest of the path; the route covers everything below ``path``
    aliases: tuple[str, ...] = ()  # further methods with the same answer, for health checks
    parameters: tuple[Parameter, ...] = ()
    other_statuses: Mapping[int, str] = field(default_factory=dict)  # statuses with the body of a success, described
    body_max: int = BODY_MAX
    protected: bool = False  # carries secrets or changes things: refused over plain HTTP except on loopback
    metadata: bool = False  # errors of the handler have the X-Consul headers, too
    filtered: bool = False  # leaves out what the caller may not read; refuses only an invalid token
    admission: Admission | None = None  # runs before a large body is read
    # Returns the reply of ``handler`` if that would not wait for anything. It checks the permission itself, if one is needed.
    ready: Ready | None = None

    @property
    def summary(self) -> str:
        """First line of the handler's docstring, for the OpenAPI document and the table in the manual."""
        return (self.handler.__doc__ or "").partition("\n")[0]

    @property
    def details(self) -> str:
        """The rest of the handler's docstring, for the OpenAPI document."""
        return (inspect.getdoc(self.handler) or "").partition("\n\n")[2]

    @property
    def template(self) -> str:
        """The path, with the name of its variable in braces."""
        return f"{self.path}{{{self.variable}}}" if self.variable else self.path
