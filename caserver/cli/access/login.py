"""``caserver login`` and ``logout``: exchange a JWT for a token, and delete that token."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.access.acl import required
from caserver.cli.access.token_files import new_token
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.out_files import output_file
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes
from caserver.cli.printers.output import complain
from caserver.common.file_remedies import make_directory
from caserver.common.text.given_jwt import read_jwt
from caserver.common.text.text_files import Unreadable, read_text

if TYPE_CHECKING:
    from caserver.common.answers.login import LoginRequest


def _log_in(parsed: Parsed, environ: Mapping[str, str]) -> None:
    method, bearer, sink = required(parsed, "method", "bearer-token-file", "token-sink-file")
    meta = dict(each.partition("=")[::2] for each in parsed.texts("meta"))
    if any("=" not in each for each in parsed.texts("meta")):
        raise CommandFailed("-meta needs the form KEY=VALUE")
    try:
        jwt = read_jwt(read_text(Path(bearer), may_be_empty=True), bearer)
    except Unreadable as exc:
        raise ActionFailed(Action("load the bearer token"), exc) from exc
    if not jwt.token:
        raise CommandFailed(f"No bearer token found in {bearer}")
    if jwt.problem:
        raise ActionFailed(Action("load the bearer token"), f"{jwt.problem}; {jwt.remedy}")
    request: LoginRequest = {"AuthMethod": method, "BearerToken": jwt.token}
    if meta:
        request["Meta"] = meta
    api = API(parsed, environ, with_token=False)  # CONSUL_HTTP_TOKEN_FILE may name the file that is written here
    token = new_token(parsed, environ, api.ask(Action("log in"), routes.POST_ACL_LOGIN, body=request))
    path = Path(sink)
    try:
        make_directory(path.parent)
        with output_file(path, partial(token.may_replace, path)) as file:
            file.write(token.document["SecretID"].encode())
    except OSError as exc:
        complain(token.undelivered)
        raise ActionFailed(Action("write the token to {sink}", sink=sink), exc) from exc


def _log_out(parsed: Parsed, environ: Mapping[str, str]) -> None:
    API(parsed, environ).send(Action("delete token"), routes.POST_ACL_LOGOUT)


COMMANDS = (
    Command(
        words="login",
        description="Exchange a JWT for a token, and write its secret to a file. The token expires after an hour, unless the auth "
        "method has another MaxTokenTTL. Log in again before it expires.",
        example="caserver login -method=kubernetes -bearer-token-file=/var/run/secrets/caserver/token "
        "-token-sink-file=/run/caserver/token",
        flags=api_flags(
            Flag("method", "Auth method that accepts the JWT.", kind=Kind.WORD),
            Flag("bearer-token-file", "File with the JWT.", kind=Kind.READ),
            Flag(
                "token-sink-file",
                "File for the token, with mode 0600. The token of a former login is overwritten; any other file is renamed to FILE.kept-1.",
                kind=Kind.OUTPUT,
            ),
            Flag("meta", "KEY=VALUE for the description of the token.", Takes.VALUES, kind=Kind.TEXT),
            Flag("type", "Ignored. The auth method decides.", kind=Kind.WORD),
        ),
        run=_log_in,
    ),
    Command(
        words="logout",
        description="Delete the token that a login has written.",
        example="caserver logout -token-file=/run/caserver/token",
        flags=api_flags(),
        run=_log_out,
    ),
)
