"""``/openapi.json``: the table of routes as an OpenAPI 3.1 document, with schemas derived from the types of the bodies."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from http import HTTPStatus
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from caserver.common.environment import release
from caserver.common.net import error_headers
from caserver.errors import ErrorCode
from caserver.pki.bundle_list import BundleList
from caserver.pki.ca_list import CAList
from caserver.pki.effect_report import Report
from caserver.pki.post_quantum.trial import TrialAnswer
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.ca import REF, Document
from caserver.server.api.route import Parameter, Route
from caserver.server.authority.federation.offers import SignedOffer

Schema = dict[str, Any]

JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain"
BINARY_TYPES = {"application/octet-stream", "application/x-gzip"}
TEXT: Schema = {"type": "string"}
FILE: Schema = {"type": "string", "format": "binary"}

_ERROR = {TEXT_TYPE: {"schema": TEXT}}
_ERROR_HEADERS = {name: {"$ref": f"#/components/headers/{name}"} for name in (error_headers.CODE, error_headers.VALUES)}
ERRORS = {
    HTTPStatus.BAD_REQUEST: "The request is invalid. The first line names an error, further lines others and the remedy.",
    HTTPStatus.UNAUTHORIZED: "ACLs are disabled.",
    HTTPStatus.FORBIDDEN: "The token, the origin of the page, or plain HTTP on a network does not allow this request.",
    HTTPStatus.NOT_FOUND: "There is no such token, policy, partner or cleanup.",
    HTTPStatus.REQUEST_TIMEOUT: "The body did not arrive in time.",
    HTTPStatus.CONFLICT: "Another change was made at the same time; nothing was changed.",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "The body is too large.",
    HTTPStatus.MISDIRECTED_REQUEST: "A browser called this server by an unknown name.",
    HTTPStatus.TOO_MANY_REQUESTS: "More CSRs than the configuration allows; try again after Retry-After seconds.",
    HTTPStatus.INTERNAL_SERVER_ERROR: "No cluster leader, Connect is disabled, or an internal error.",
    HTTPStatus.BAD_GATEWAY: "The backend of the provider refused.",
    HTTPStatus.SERVICE_UNAVAILABLE: "Unavailable for now, or the outcome of a change is unknown; see Retry-After.",
}
# Parameters of every route.
PARAMETERS = (
    Parameter("dc", "Datacenter; only the server's own one is known."),
    Parameter("ns", "Namespace; there are none.", Annotated[str, Meta(max_length=0)]),
    Parameter("partition", "Admin partition; there are no others.", Literal["", "default"]),
    Parameter("pretty", "Indents the answer.", Literal["", "true"]),
)
_SECURITY = {
    "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
    "bearer": {"type": "http", "scheme": "bearer"},
    "parameter": {"type": "apiKey", "in": "query", "name": "token", "description": "Deprecated: URLs end up in logs."},
}


def serving(routes: Callable[[], Iterable[Route]]) -> Callable[[NodeView, Call], Awaitable[Reply]]:
    """Return the handler that answers with the document of ``routes``; it is rendered once."""

    async def get_openapi(node: NodeView, call: Call) -> Reply:
        """Return this API as an OpenAPI 3.1 document."""
        pretty = call.is_pretty(node)
        return Reply(node.bodies.get(("openapi", pretty), lambda: documents.render(document(routes()), pretty=pretty)))

    return get_openapi


def document(routes: Iterable[Route]) -> Schema:
    """Build the OpenAPI document."""
    paths: dict[str, Schema] = {}
    for route in routes:
        paths.setdefault(route.template, {})[route.method.lower()] = _operation(route)
    shapes = [each for base in Document.__subclasses__() for each in (base, *base.__subclasses__())]
    _, schemas = msgspec.json.schema_components(
        [*shapes, CAList, BundleList, Report, SignedOffer, TrialAnswer], ref_template=REF
    )
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "caserver",
            "version": release(),
            "description": "Connect certificate management: roots, configuration, leaves. Errors are plain text.",
        },
        "servers": [{"url": "/"}],
        "security": [{}, *({name: []} for name in _SECURITY)],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {str(status): _response(status, meaning, _ERROR) for status, meaning in ERRORS.items()},
            "headers": _error_headers(),
            "securitySchemes": _SECURITY,
        },
    }


def _error_headers() -> Schema:
    """Describe the headers of an error. The codes are no ``enum``, with which a generated client would refuse a new one."""
    codes = "".join(f"\n* `{code}`: {code.meaning}" for code in ErrorCode)
    values = "".join(f"\n* `{code}`: {', '.join(code.required)}" for code in ErrorCode if code.required)
    return {
        error_headers.CODE: {
            "description": f"The code of the error. For an unknown code, go by the status.\n{codes}",
            "schema": {**TEXT, "examples": [code.value for code in ErrorCode]},
        },
        error_headers.VALUES: {
            "description": f"The values of the code, like the query of a URL. Missing if they are too long.\n{values}",
            "schema": TEXT,
        },
    }


def _response(status: int, meaning: str, content: Schema) -> Schema:
    found: Schema = {"description": meaning, "content": content}
    if status >= HTTPStatus.BAD_REQUEST:
        found["headers"] = _ERROR_HEADERS
    return found


def _operation(route: Route) -> Schema:
    parameters = [_parameter(each) for each in (*route.parameters, *PARAMETERS)]
    if route.variable:
        parameters.append({"name": route.variable, "in": "path", "required": True, "schema": {**TEXT, "minLength": 1}})
    found: Schema = {
        "operationId": re.sub(r"[^a-z0-9]+", "_", f"{route.method} {route.template}".lower()).strip("_"),
        "summary": route.summary,
        "description": f"{_permission(route)}\n\n{route.details}".strip(),
        "parameters": parameters,
        "responses": _responses(route),
    }
    if content := _content(route.takes, route.media_takes):
        found["requestBody"] = {"required": True, "content": content}
    return found


def _permission(route: Route) -> str:
    permission = route.permission
    if permission is None:
        return "Needs no permission."
    when = "even while ACLs are off" if permission.always else "if ACLs are on"
    return f"{'Shows only what is covered by' if route.filtered else 'Needs'} {permission}, {when}."


def _parameter(parameter: Parameter) -> Schema:
    return {
        "name": parameter.name,
        "in": "query",
        "description": parameter.description,
        "schema": _schema(parameter.type),
        "allowEmptyValue": True,
    }


def _responses(route: Route) -> Schema:
    content = _content(route.answer, route.media_answer)
    other = {
        str(status): _response(status, meaning, content | _ERROR) for status, meaning in route.other_statuses.items()
    }
    errors = {str(code): {"$ref": f"#/components/responses/{code}"} for code in ERRORS}
    return {"200": {"description": "Success.", "content": content}} | errors | other


def _content(types: Any, media: str) -> Schema:
    """Describe a body: JSON of one of ``types``, or another media type."""
    content = {}
    if types is not None:
        content[JSON_TYPE] = {"schema": _schema(types)}
    if media:
        content[media] = {"schema": FILE if media in BINARY_TYPES else TEXT}
    return content


def _schema(types: Any) -> Schema:
    if isinstance(types, tuple):
        return {"oneOf": [_schema(each) for each in types]}
    (schema,), _ = msgspec.json.schema_components([types], ref_template=REF)
    return schema
