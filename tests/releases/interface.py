"""The public interface as lines of text, and its comparison with ``interface.txt``, which lists the items of all releases.

``python -m tests.releases.interface`` adds the new items of a release to the list. It never removes one.
"""

import asyncio
import importlib
import inspect
import json
import re
import sys
from pathlib import Path

LIST = Path(__file__).with_name("interface.txt")
ROOT = Path(__file__).parents[2]
MODULES = ("caserver.client", "caserver.client.client", "caserver.errors")
_SPECIAL = ("__init__", "__enter__", "__exit__")
_EVERY_ROUTE = {"dc", "ns", "pretty"}
_API_FLAGS = {
    "ca-file",
    "ca-path",
    "client-cert",
    "client-key",
    "datacenter",
    "http-addr",
    "stale",
    "tls-server-name",
    "token",
    "token-file",
}
_REQUIRES = " requires "


def routes(document):
    """Yield routes, their query parameters, and the members of their bodies, from an OpenAPI document."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"route {method.upper()} {re.sub(r'{.*}', '*', path)}"
            yield route
            for name in (each["name"] for each in operation["parameters"] if each["in"] == "query"):
                yield f"{'route *' if name in _EVERY_ROUTE else route} ?{name}"
            for verb, body in (("takes", operation.get("requestBody", {})), ("answers", operation["responses"]["200"])):
                for media, content in body.get("content", {}).items():
                    if media != "application/json":
                        yield f"{route} {verb} {media}"
                    members = _members(content["schema"], document["components"]["schemas"])
                    yield from (f"{route} {verb} {each}" for each in members)


def _members(schema, schemas):
    if "$ref" in schema:
        yield from _members(schemas[schema["$ref"].rpartition("/")[2]], schemas)
    for each in (*schema.get("oneOf", ()), *schema.get("anyOf", ())):
        yield from _members(each, schemas)
    for key, step in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(key), dict):
            yield from (step + each for each in _members(schema[key], schemas))
    for name, member in schema.get("properties", {}).items():
        yield f".{name}"
        yield from (f".{name}{each}" for each in _members(member, schemas))


def commands(table):
    for command in table:
        yield f"command {command.words}"
        flags = {flag.name: flag for _, group in command.flags for flag in group}
        shared = _API_FLAGS if flags.keys() >= _API_FLAGS else set()
        if shared:
            yield f"command {command.words} API-OPTIONS"
        for flag in flags.values():
            words = "API-OPTIONS" if flag.name in shared else command.words
            values = {"NOTHING": [""], "VALUE": ["=VALUE"], "ONE": ["=VALUE"], "VALUES": ["=VALUE", "=VALUE..."]}[
                flag.takes.name
            ]
            values += [f"={each}" for each in getattr(flag, "choices", ())]
            yield from (f"command {words} -{flag.name}{each}" for each in values)


def metrics(table):
    for metric in table:
        for form, name in (("json", metric.name), ("prometheus", metric.prometheus_name)):
            yield f"metric {form} {name} {metric.kind}" + "".join(f" {each}" for each in metric.labels)


def module(name):
    """Yield the public names of a module; the signatures are listed where a name is exported first."""
    found, package = importlib.import_module(name), importlib.import_module(name.rpartition(".")[0])
    own = [
        key
        for key, value in vars(found).items()
        if key[0] != "_" and (getattr(value, "__module__", "") == name or type(value) in (int, float, str))
    ]
    for key in getattr(found, "__all__", own):
        yield from python(f"{name}.{key}", None if key in getattr(package, "__all__", ()) else getattr(found, key))


def python(name, value):
    """Yield each fact about a class or function on which a caller can rely."""
    yield f"python {name}"
    if inspect.isclass(value):
        yield from (f"python {name} is {each.__name__}" for each in value.__mro__[1:] if each is not object)
        for base in (each for each in value.__mro__ if each.__module__.startswith("caserver.")):
            for key in (key for key in vars(base) if key[0] != "_" or key in _SPECIAL):
                yield from python(f"{name}.{key}", getattr(value, key))
            for key in re.findall(r"self\.([a-z]\w*)(?:: [^=\n]+)? = ", inspect.getsource(base)):
                yield f"python {name}.{key}"
    elif inspect.isfunction(value) or inspect.ismethod(value):
        yield from (f"python {name} {each}" for each in _signature(inspect.signature(value)))


def _signature(signature):
    if signature.return_annotation not in (signature.empty, None, "None"):
        yield f"returns {signature.return_annotation}"
    for position, each in enumerate((each for each in signature.parameters.values() if each.name != "self"), 1):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield "takes *" if each.kind is each.VAR_POSITIONAL else "takes **"
            continue
        if each.kind is not each.KEYWORD_ONLY:
            yield f"takes {each.name} as argument {position}"
        if each.kind is not each.POSITIONAL_ONLY:
            yield f"takes {each.name}="
        if each.default is each.empty:
            yield f"requires {each.name}"
        else:
            is_plain = isinstance(each.default, str | float | int | tuple | None)
            yield f"defaults {each.name}" + (f"={each.default!r}" if is_plain else "")


def _keys(value):
    for key, each in value.items() if isinstance(value, dict) else ():
        yield f".{key}"
        yield from (f".{key}{inner}" for inner in _keys(each))


async def _answers():
    """Return what the OpenAPI document does not describe: the free mappings of an agent, and headers."""
    from tests.testkit.api.world import running

    async with running() as world:
        agent = json.loads((await world.fetch("GET", "/v1/agent/self")).text)
        found = [f"route GET /v1/agent/self answers {each}" for each in _keys(agent)]
        for path in ("/v1/connect/ca/roots", "/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/leaf/*"):
            headers = (await world.fetch("GET", path.replace("*", "web"))).headers
            found += [f"route GET {path} header {each}" for each in headers if each.startswith("X-")]
    return found


def _settings():
    from caserver.server.ca_settings.configuration import known_keys
    from caserver.server.config.consul_keys import IGNORED, JOIN_KEYS
    from caserver.server.config.former_keys import SOURCES
    from caserver.server.config.known_keys import KEYS
    from caserver.server.providers.vault.settings import AUTH_KINDS
    from tests.testkit.builders.formats import FORMATS

    ignored = (f"{table}.{key}".lstrip(".") for table, keys in IGNORED.items() for key in keys)
    for key in (*KEYS.scalars, *KEYS.open_tables, *KEYS.renamed, *JOIN_KEYS, *ignored):
        yield from (f"setting agent {key}", f"setting agent {key.partition('.')[0]}")
    yield from (f"setting {provider} {key}" for provider in FORMATS for key in known_keys(FORMATS, provider))
    yield from (f"setting vault {key}" for key in SOURCES)
    yield from (f"setting vault AuthMethod {name} {key}" for name, kind in AUTH_KINDS.items() for key in kind.params)


def offered():
    """Return the lines of the present code."""
    from caserver.cli.frame.verbs import VERBS
    from caserver.common.note_codes import NoteCode
    from caserver.common.settings.sources import CLIENT_VARIABLES
    from caserver.common.telemetry.metrics import METRICS, Reading, former
    from caserver.common.text.setting import keys_of
    from caserver.health.codes import CODES
    from caserver.host.signer import settings as signer
    from caserver.host.workload.known_keys import AGENT_SETTINGS, SERVICE_SETTINGS
    from caserver.server.api.routes import openapi
    from caserver.server.api.routes.table import ROUTES

    devcluster = re.findall(r'add_argument\(\s*"([^"]+)"', (ROOT / "scripts/dev/devcluster.py").read_text())
    return {
        *routes(openapi.document(ROUTES)),
        *asyncio.run(_answers()),
        *commands(VERBS.values()),
        *metrics([*METRICS, *(each.metric for each in former(Reading(metric, 0) for metric in METRICS))]),
        *(line for name in MODULES for line in module(name)),
        *_settings(),
        *(f"setting workload {each}" for each in keys_of((*AGENT_SETTINGS, *SERVICE_SETTINGS))),
        *(f"setting signer {each}" for each in keys_of(signer.SETTINGS)),
        *(f"degraded {each}" for each in CODES),
        *(f"note {code} {name}".strip() for code in NoteCode for name in ("", *code.value_names)),
        *(f"variable {each}" for each in CLIENT_VARIABLES),
        *(f"script devcluster {each}" for each in devcluster),
    }


def broken(listed, current):
    """Return the listed items that are gone, and new required arguments of listed functions."""
    gone = [f"gone: {each}" for each in listed - current if _REQUIRES not in each]
    stricter = [f"stricter: {each}" for each in current - listed if each.partition(_REQUIRES)[0] in listed]
    return sorted(gone + stricter)


def read(file=LIST):
    return set(file.read_text().splitlines())


def append(current, file=LIST):
    """Add the new items to the file, unless a promise is broken; return the broken ones."""
    listed = read(file)
    faults = broken(listed, current)
    if not faults:
        file.write_text("".join(f"{each}\n" for each in sorted(listed | current)))
    return faults


if __name__ == "__main__":
    sys.exit("\n".join(append(offered())) or 0)
