"""The ``acl`` table: whether requests need tokens, the default policy, and the tokens that a file may hold."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from msgspec import Struct

from caserver.common.text.fields import Fields, Secret
from caserver.server.config.known_keys import DEFAULTS
from caserver.server.config.reader import ConfigReader

ALLOW, DENY = "allow", "deny"
_DOWN_POLICIES = {"extend-cache": False, "async-cache": False, DENY: True}  # -> whether to refuse without a leader
_TOKEN = re.compile(r"[\x21-\x7e]{1,256}")
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_SHA256 = re.compile(r"[0-9a-fA-F]{64}")


def token_sha256(secret: Secret) -> bytes:
    """Return the value of ``initial_management_sha256`` for a token."""
    return hashlib.sha256(secret.reveal().encode("utf-8", "surrogatepass")).digest()


class ACLSettings(Struct, frozen=True):
    """The ``acl`` table of one file. ``enabled`` and ``default_allow`` count until the cluster has stored its ACL mode."""

    enabled: bool = False
    default_allow: bool = True  # access when no rule matches; never grants management
    down_deny: bool = False  # without a leader: refuse requests instead of using this server's copy of the tokens
    initial_management: Secret | None = None  # the leader creates it if it is missing
    agent: Secret | None = None  # of Consul; not needed, but kept out of the logs
    initial_management_sha256: bytes | None = None  # counts only without ``initial_management``

    @property
    def initial(self) -> Secret | bytes | None:
        """The first management token, or its SHA-256."""
        return self.initial_management or self.initial_management_sha256

    @property
    def secrets(self) -> tuple[Secret, ...]:
        """Values that must not appear in logs."""
        return tuple(each for each in (self.initial_management, self.agent) if each is not None)


def read_acl(reader: ConfigReader, given: Mapping[str, object]) -> ACLSettings:
    """Read the ``acl`` table."""
    fields = reader.section("acl", given)
    enabled = fields.flag("enabled")
    default_policy = fields.text("default_policy") or DEFAULTS["acl.default_policy"]
    if default_policy not in (ALLOW, DENY):
        fields.fault("default_policy", f'"{default_policy}" is not a policy', "use deny or allow")
    down_policy = fields.text("down_policy") or DEFAULTS["acl.down_policy"]
    if down_policy not in _DOWN_POLICIES:
        remedy = 'use extend-cache or deny ("allow" would open this server to every client when it loses the leader)'
        fields.fault("down_policy", f'"{down_policy}" is not supported', remedy)
    initial, agent, sha256 = _tokens(reader, fields.mapping("tokens"))
    reader.done(fields)
    if enabled and default_policy == ALLOW:
        reader.warnings.append(
            'acl.default_policy: "allow" lets clients without a token do everything except manage ACLs, unless the '
            'cluster has stored "deny"; set "deny"'
        )
    return ACLSettings(
        enabled=enabled,
        default_allow=default_policy != DENY,
        down_deny=_DOWN_POLICIES.get(down_policy, True),
        initial_management=initial,
        agent=agent,
        initial_management_sha256=sha256,
    )


def _tokens(reader: ConfigReader, given: Mapping[str, object]) -> tuple[Secret | None, Secret | None, bytes | None]:
    fields = reader.section("acl.tokens", given)
    initial, older = _token(fields, "initial_management"), _token(fields, "master")
    if initial and older and initial != older:
        fields.fault(
            "master", "is the older name of initial_management, and the values differ", "keep initial_management"
        )
    agent, sha256 = _token(fields, "agent"), _sha256(fields)
    reader.done(fields)
    initial = initial or older
    if initial and not _UUID.fullmatch(initial.reveal()):
        reader.warnings.append(
            "acl.tokens.initial_management: not a UUID, so it may be guessed; make one with `uuidgen`"
        )
    if initial and sha256 and sha256 != token_sha256(initial):
        reader.warnings.append(
            "acl.tokens.initial_management_sha256: ignored, because initial_management names another token; remove one"
        )
    return initial, agent, sha256


def _sha256(fields: Fields) -> bytes | None:
    key, remedy = "initial_management_sha256", 'use the 64 digits of `printf %s "$TOKEN" | sha256sum`'
    given = fields.secret(key)  # never shown: it may be the token itself
    if given is None or not (text := given.reveal().strip()):
        return None
    if not _SHA256.fullmatch(text):
        fields.fault(key, "not a SHA-256 hash", remedy)
        return None
    if text.lower() in (token_sha256(Secret(each)).hex() for each in ("", "\n")):
        fields.fault(key, "the hash of an empty token", remedy)
    return bytes.fromhex(text)


def _token(fields: Fields, key: str) -> Secret | None:
    secret = fields.secret(key)
    if secret is None or not secret.reveal():
        return None
    if not _TOKEN.fullmatch(secret.reveal()):
        fields.fault(key, "not a token", "make a UUID with `uuidgen`")
    return secret
