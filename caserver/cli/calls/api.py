"""The HTTP API as commands use it: the flags for address, TLS and token, and calls that fail with their action and cause."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from errno import ENOENT
from functools import partial
from pathlib import Path
from typing import BinaryIO

from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.failover import Failover, OneServer
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import Flag, Kind, Parsed, Takes, UsageError, options
from caserver.cli.frame.own_flags import with_own_flags_in
from caserver.cli.printers.output import complain, warning
from caserver.client import Answer, Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.client.client import DEFAULT_ADDRESS, variable, variable_in_use
from caserver.commands import TOKEN_FILES, TOKENS
from caserver.common.file_types import is_file
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import without_password
from caserver.common.text.text_files import Unreadable, checked_path, read_text
from caserver.errors import COMMANDS, ErrorCode

API_FLAGS: tuple[Flag, ...] = (
    Flag("ca-file", "File with the CA certificates to verify the server with. Also CASERVER_CACERT.", kind=Kind.READ),
    Flag("ca-path", "Directory of such files. Also CASERVER_CAPATH.", kind=Kind.READ),
    Flag("client-cert", "Client certificate, if the server requires one. Also CASERVER_CLIENT_CERT.", kind=Kind.READ),
    Flag("client-key", "Private key of the client certificate. Also CASERVER_CLIENT_KEY.", kind=Kind.READ),
    Flag("datacenter", "Datacenter to query. The default is that of the server.", kind=Kind.WORD),
    Flag(
        "http-addr",
        f"Address of the server: host:port, a URL or unix:///path. The default is http://{DEFAULT_ADDRESS}. Also "
        "CASERVER_HTTP_ADDR; with CASERVER_HTTP_SSL=true an address without a scheme means HTTPS. A URL may have the "
        "path of a proxy; its user:password is in CASERVER_HTTP_AUTH. Without this flag, a command goes on at the other "
        "servers in CASERVER_HTTP_SERVERS when one of them fails.",
        placeholder="address",
        kind=Kind.ADDRESS,
    ),
    Flag(
        "stale",
        "Let any server answer, not only the leader. Faster, but the answer may be out of date.",
        takes=Takes.NOTHING,
    ),
    Flag(
        "tls-server-name", "Name to verify in the server's certificate. Also CASERVER_TLS_SERVER_NAME.", kind=Kind.HOST
    ),
    Flag(
        "token",
        "ACL token. Prefer CASERVER_HTTP_TOKEN: other users can see flags in the process list.",
        kind=Kind.SECRET,
    ),
    Flag("token-file", "File that contains the ACL token. Also CASERVER_HTTP_TOKEN_FILE.", kind=Kind.READ),
)


def api_flags(*flags: Flag) -> Sequence[tuple[str, Sequence[Flag]]]:
    """Return the flag groups of a command that calls the API: its own ``flags``, then ``API_FLAGS``."""
    return (*options(*flags), ("API options (each variable also works with CONSUL_ in place of CASERVER_)", API_FLAGS))


class CallFailed(ActionFailed):
    """A request has failed. A further request with ``api`` goes to the server that has answered last."""

    cause: ClientError

    def __init__(self, action: Phrase | None, cause: ClientError, api: API) -> None:
        super().__init__(action, _with_own_flags(cause))
        self.api = api
        if cause.code is ErrorCode.UNKNOWN_TOKEN:
            self.cause.remedy = api.other_token() or cause.remedy


class API:
    """The API of the agent that flags and environment name."""

    def __init__(
        self,
        parsed: Parsed,
        environ: Mapping[str, str],
        *,
        with_token: bool = True,
        cas_of: Callable[[ClientSettings], tuple[str, ...]] = lambda _: (),
        read_timeout: float = 0,
        one_server: bool = False,
    ) -> None:
        """UsageError if the token file cannot be read, ClientError for an invalid address or token.

        ``cas_of`` returns more CAs for a server. ``one_server`` is for commands about the addressed server itself.
        """

        def complete(server: ClientSettings) -> ClientSettings:
            return replace(server, ca_pems=cas_of(server))

        settings = client_settings(parsed, environ)
        settings = replace(settings, read_timeout=read_timeout or settings.read_timeout)
        if not with_token:
            settings = replace(settings, token=None)
        elif file := token_file(parsed, environ):
            settings = replace(settings, token=_read_token(file))
        self.other_token = partial(_other_token, parsed, environ if with_token else {})
        ignored_tokens = _ignored_tokens(parsed, environ, settings.token) if with_token else ()
        for text in (*_ignored_tls(parsed, environ, settings), *ignored_tokens, *_ignored_address(parsed, environ)):
            complain(warning(text))
        others = () if parsed.text("http-addr") else _other_servers(settings.address, environ)
        if one_server and others:
            complain(f"This concerns only {without_password(settings.address)}. For another server, give -http-addr.")
            others = ()
        self.client = Failover(settings, others, complete) if others else OneServer(complete(settings))
        self._servers = settings, others, complete
        self.query = {"dc": parsed.text("datacenter")} if parsed.text("datacenter") else {}
        self._stale = {"stale": ""} if parsed.switch("stale") else {}

    def for_threads(self, read_timeout: float) -> Client:
        """Return a further client of the same servers, which threads can share."""
        settings, others, complete = self._servers
        return Failover(replace(settings, read_timeout=read_timeout), others, complete)

    def call(
        self,
        failure: Phrase | None,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | BinaryIO | None = None,
        into: BinaryIO | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Send one request; CommandFailed with ``failure`` in front if it does not succeed."""
        merged = {**self.query, **(self._stale if method == "GET" else {}), **(query or {})}
        try:
            return self.client.call(method, path, query=merged, body=body, into=into, idempotency_key=idempotency_key)
        except ClientError as exc:
            raise CallFailed(failure, exc, self) from exc

    def send[BodyT](
        self,
        failure: Phrase | None,
        route: Endpoint[object, BodyT],
        *,
        query: Mapping[str, str] | None = None,
        body: BodyT | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Like ``ask``, but return the answer with its headers. ``route.decode`` returns its document."""
        encoded = None if body is None else route.encode(body)
        return self.call(failure, route.method, route.path, query=query, body=encoded, idempotency_key=idempotency_key)

    def ask[AnswerT, BodyT](
        self,
        failure: Phrase | None,
        route: Endpoint[AnswerT, BodyT],
        *,
        query: Mapping[str, str] | None = None,
        body: BodyT | None = None,
        idempotency_key: str = "",
    ) -> AnswerT:
        """Send the request of ``route`` and return the document of the answer. It fails like ``call``."""
        return route.decode(self.send(failure, route, query=query, body=body, idempotency_key=idempotency_key))


def client_settings(parsed: Parsed, environ: Mapping[str, str]) -> ClientSettings:
    """Return the settings of ``API_FLAGS`` and their variables, but do not read a token file."""

    def path(flag: str, default: Path | None) -> Path | None:
        text = parsed.text(flag)
        return Path(text) if text else default

    token = parsed.text("token") or variable(environ, "HTTP_TOKEN")
    defaults = ClientSettings.from_environ(environ)
    return replace(
        defaults,
        address=parsed.text("http-addr") or defaults.address,
        token=Secret(token) if token else None,
        ca_file=path("ca-file", defaults.ca_file),
        ca_path=path("ca-path", defaults.ca_path),
        client_cert=path("client-cert", defaults.client_cert),
        client_key=path("client-key", defaults.client_key),
        tls_server_name=parsed.text("tls-server-name") or defaults.tls_server_name,
    )


def token_file(parsed: Parsed, environ: Mapping[str, str]) -> str:
    """Return the file with the token, if one applies. A flag beats every variable, and -token-file beats -token."""
    if parsed.text("token-file") or parsed.text("token"):
        return parsed.text("token-file")
    if _first_set(parsed.token_variables, environ) in TOKEN_FILES:
        return variable(environ, "HTTP_TOKEN_FILE")
    return ""


def _first_set(names: Sequence[str], environ: Mapping[str, str]) -> str:
    return next(filter(environ.get, names), "")


def _other_token(parsed: Parsed, environ: Mapping[str, str]) -> str:
    """Return how to use the token of another variable, such as that of admin.env; empty if none is overridden."""
    used, *others = [name for name in parsed.token_variables if environ.get(name)] or [""]
    others = [name for name in others if _token_in(name, environ) != _token_in(used, environ)]
    if not others or parsed.text("token") or parsed.text("token-file"):
        return ""
    return f"to send the token of {others[0]}, unset {used}, which overrides it"


def _token_in(name: str, environ: Mapping[str, str]) -> str:
    with suppress(OSError, ValueError):
        if name in TOKEN_FILES and is_file(Path(environ[name])):
            return read_text(Path(environ[name]), may_be_empty=True).strip()
    return environ[name].strip()


def _ignored_tokens(parsed: Parsed, environ: Mapping[str, str], used: Secret | None) -> Iterator[str]:
    """Yield a warning if the command acts with another token than its caller may think."""
    text = used.reveal() if used else ""
    if parsed.text("token-file"):
        if parsed.text("token") not in ("", text):
            yield "-token is ignored, because -token-file is given"
    elif not parsed.text("token"):
        if text and (empty := [each for each in ("token", "token-file") if each in parsed.given]):
            yield f"-{empty[0]} is empty, so the token of the environment is used"
        elif variable(environ, "HTTP_TOKEN") not in ("", text):
            yield from ignored_token_variable(environ)


def ignored_token_variable(environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning if a variable has a token. Call it when the token comes from the file in another variable."""
    if ignored := _first_set(TOKENS, environ):
        yield f"{ignored} is ignored, because {_first_set(TOKEN_FILES, environ)} is set; unset one of them"


def _ignored_address(parsed: Parsed, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning if a variable leads an admin shell away from its servers."""
    listed, own = _listed_servers(environ), environ.get("CASERVER_HTTP_ADDR")
    if own and own not in listed and environ.get("CONSUL_HTTP_ADDR") in listed and not parsed.text("http-addr"):
        yield f"CASERVER_HTTP_ADDR leads to {without_password(own)}; to call the servers of admin.env, unset it"


def _listed_servers(environ: Mapping[str, str]) -> Collection[str]:
    return dict.fromkeys(environ.get("CASERVER_HTTP_SERVERS", "").replace(",", " ").split())


def _ignored_tls(parsed: Parsed, environ: Mapping[str, str], settings: ClientSettings) -> Iterator[str]:
    """Yield a warning if a flag asks for a protection that the call does not have."""
    given = [each for each in ("ca-file", "ca-path", "client-cert", "client-key") if parsed.text(each)]
    if given and not Client(replace(settings, token=None)).is_https:
        yield f"-{given[0]} is ignored, because the address is plain HTTP; write https://"
    elif given and given[0].startswith("ca-") and not settings.verify:
        yield f"-{given[0]} is ignored, because {variable_in_use(environ, 'HTTP_SSL_VERIFY')} is false; unset it to verify the server"
    elif parsed.text("client-key") and not settings.client_cert:
        yield "-client-key is ignored, because -client-cert is missing"


def _with_own_flags(error: ClientError) -> ClientError:
    """Return an error in which the advised commands reach the same servers."""
    if not (isinstance(error, UnexpectedResponse) and COMMANDS in error.values):
        return error
    text = with_own_flags_in(error.text, error.values[COMMANDS].splitlines())
    completed = UnexpectedResponse(error.status, text, error.retry_after, code=error.code, values=error.values)
    completed.remedy = error.remedy
    return completed


def _other_servers(address: str, environ: Mapping[str, str]) -> Sequence[str]:
    """Return the listed servers other than ``address``. If it is not listed, it may be of another cluster, and has none."""
    listed = _listed_servers(environ)
    return [each for each in listed if each != address] if address in listed else ()


def _read_token(file: str) -> Secret | None:
    try:
        token = read_text(checked_path(file, any_form=True), may_be_empty=True).strip()
    except Unreadable as exc:
        action = Action("load token file {file}", file=exc.filename)
        lost = "\nIf you have no other token, see: caserver help lost-token" if exc.errno == ENOENT else ""
        raise UsageError(f"{action}: {exc.strerror}; {exc.remedy}{lost}") from exc
    if not token:  # no error, as in Consul
        complain(f"The token file {file} is empty, so no token is sent")
    return Secret(token) if token else None
