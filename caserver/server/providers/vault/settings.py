"""The configuration of the provider ``vault``, and each server's own settings for Vault.

Without an address in the configuration, the leader uses VAULT_ADDR and VAULT_TOKEN of its environment. It never sends that
token to an address from the configuration. Files are only named here. Each server reads them below its own
``connect { file_dir }``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.state.stored.custody import Keeper

_UNSAFE = re.compile(r"[^\x21-\x7e]")  # not allowed in an HTTP header or a URL
_UNSAFE_PROBLEM = "contains white space, control characters or non-ASCII characters"

# The plain texts among FIELDS.
TEXTS = {
    "Address": "address",
    "TokenFile": "token_file",
    "RootPKIPath": "root_pki_path",
    "IntermediatePKIPath": "intermediate_pki_path",
    "Namespace": "namespace",
    "RootPKINamespace": "root_pki_namespace",
    "IntermediatePKINamespace": "intermediate_pki_namespace",
    "CACert": "ca_cert",
    "CAFile": "ca_file",
    "CAPath": "ca_path",
    "CertFile": "cert_file",
    "KeyFile": "key_file",
    "TLSServerName": "tls_server_name",
}
# Key -> field of VaultConfiguration.
FIELDS = {**TEXTS, "Token": "token", "TLSSkipVerify": "tls_skip_verify", "AuthMethod": "auth_method"}
PARAM_PREFIX = "AuthMethod.Params."


class Holds(StrEnum):
    """The kind of value that a login parameter has."""

    PLAIN = "plain"
    SECRET = "secret"  # noqa: S105 -- a kind of value
    FILE = "file"  # a name below file_dir


class AuthKind(msgspec.Struct, frozen=True):
    """The parameters of one auth method. At least one parameter of each group in ``needs`` is required."""

    params: Mapping[str, Holds]
    needs: tuple[tuple[str, ...], ...] = ()


AUTH_KINDS: Mapping[str, AuthKind] = {
    "approle": AuthKind(
        {
            "role_id": Holds.PLAIN,
            "role_id_file_path": Holds.FILE,
            "secret_id": Holds.SECRET,
            "secret_id_file_path": Holds.FILE,
        },
        (("role_id", "role_id_file_path"),),
    ),
    "cert": AuthKind({"name": Holds.PLAIN}),
    "jwt": AuthKind({"role": Holds.PLAIN, "jwt": Holds.SECRET, "path": Holds.FILE}, (("jwt", "path"),)),
    "kubernetes": AuthKind(
        {"role": Holds.PLAIN, "jwt": Holds.SECRET, "token_path": Holds.FILE}, (("role",), ("jwt", "token_path"))
    ),
    "userpass": AuthKind({"username": Holds.PLAIN, "password": Holds.SECRET}, (("username",), ("password",))),
}


class VaultAuthMethod(msgspec.Struct, frozen=True):
    """A login to Vault, used instead of a token."""

    type: str  # approle, userpass, jwt, kubernetes or cert
    mount_path: str  # without slashes at its ends
    params: tuple[tuple[str, str | Secret], ...] = ()  # by Vault's names (snake_case), sorted

    def __str__(self) -> str:
        return self.type

    def param(self, name: str) -> str | None:
        """Return the value of a parameter, also of a secret one, or None."""
        value = dict(self.params).get(name)
        return value.reveal() if isinstance(value, Secret) else value

    @property
    def secrets(self) -> dict[str, str]:
        """The values of the secret parameters by name."""
        return {name: value.reveal() for name, value in self.params if isinstance(value, Secret)}

    @property
    def files(self) -> dict[str, str]:
        """The parameters that name files."""
        kinds = AUTH_KINDS[self.type].params if self.type in AUTH_KINDS else {}
        return {name: value for name, value in self.params if kinds.get(name) is Holds.FILE and isinstance(value, str)}


class VaultConfiguration(ProviderSettings, frozen=True):
    """Where Vault holds the CA keys, and how to reach it. Paths and namespaces have no slash at either end."""

    top_key = leaf_key = Keeper.PROVIDER
    has_intermediate = True

    root_pki_path: str
    intermediate_pki_path: str
    address: str | None = None  # URL without a final slash; None: VAULT_ADDR and VAULT_TOKEN of the leader
    token: Secret | None = None
    token_file: str | None = None  # a name below file_dir, like every file here
    auth_method: VaultAuthMethod | None = None
    namespace: str = ""
    root_pki_namespace: str = ""
    intermediate_pki_namespace: str = ""
    ca_cert: str | None = None  # PEM, inline
    ca_file: str | None = None
    ca_path: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    tls_server_name: str | None = None
    tls_skip_verify: bool = False

    @property
    def root_namespace(self) -> str:
        """The namespace of the root path; empty for the root namespace of the server."""
        return self.root_pki_namespace or self.namespace

    @property
    def intermediate_namespace(self) -> str:
        """The namespace of the intermediate path."""
        return self.intermediate_pki_namespace or self.namespace

    @property
    def root_setting(self) -> tuple[str, str]:
        """The path of the root."""
        return "RootPKIPath", self.root_pki_path

    @property
    def values(self) -> dict[str, object]:
        """All settings; white space in the certificate does not count."""
        found = {key: getattr(self, name) for key, name in FIELDS.items()}
        return found | {"CACert": self.ca_cert and self.ca_cert.split()}

    @property
    def secrets(self) -> dict[str, str]:
        """The token, and the secret parameters of the login."""
        own = {} if self.token is None else {"Token": self.token.reveal()}
        params = {} if self.auth_method is None else self.auth_method.secrets
        return own | {PARAM_PREFIX + name: value for name, value in params.items()}

    @property
    def files(self) -> dict[str, str]:
        """Every name below file_dir, by the key that gives it."""
        own = {
            "TokenFile": self.token_file,
            "CAFile": self.ca_file,
            "CAPath": self.ca_path,
            "CertFile": self.cert_file,
            "KeyFile": self.key_file,
        }
        params = {} if self.auth_method is None else self.auth_method.files
        return {key: name for key, name in own.items() if name is not None} | {
            PARAM_PREFIX + key: name for key, name in params.items()
        }

    @property
    def place(self) -> tuple[object, ...]:
        """The address and paths that a stored secret belongs to. It is never used with others."""
        return (self.address, *self.paths)

    @property
    def paths(self) -> tuple[object, ...]:
        """The paths of both engines."""
        return (self.root_namespace, self.root_pki_path, self.intermediate_namespace, self.intermediate_pki_path)

    @property
    def root_place(self) -> tuple[object, ...]:
        """The address and path of the root."""
        return (self.address, self.root_namespace, self.root_pki_path)

    def with_credentials_of(self, other: VaultConfiguration) -> VaultConfiguration | None:
        """Return these paths with the credentials and TLS settings of ``other``.

        None if nothing would change, or if ``other`` has another address or namespace. The TLS settings come along, so
        that a token is never sent with less protection than it was given for.
        """
        if (self.address, self.namespace) != (other.address, other.namespace):
            return None
        known = self._with_connection_of(other)
        return None if known == self else known

    def at_address_of(self, other: VaultConfiguration) -> VaultConfiguration | None:
        """Return these paths with all other settings of ``other``, so that no credential goes to another address.

        None if the address is the same, or if another namespace would give the paths another meaning.
        """
        is_moved = self.address != other.address and self.namespace == other.namespace
        return self._with_connection_of(other) if is_moved else None

    @property
    def credential_files(self) -> frozenset[str]:
        """The files of the token and of the login."""
        return frozenset(name for key, name in self.files.items() if is_credential(key))

    def would_leak(self, users: Sequence[VaultConfiguration]) -> bool:
        """Return whether a file of these settings now has a credential for another address."""
        homes = {name: each.address for each in reversed(users) for name in each.credential_files}
        return any(homes.get(name, self.address) != self.address for name in self.credential_files)

    def _with_connection_of(self, other: VaultConfiguration) -> VaultConfiguration:
        return replace(
            other,
            root_pki_path=self.root_pki_path,
            root_pki_namespace=self.root_pki_namespace,
            intermediate_pki_path=self.intermediate_pki_path,
            intermediate_pki_namespace=self.intermediate_pki_namespace,
        )


class VaultLocal(msgspec.Struct, frozen=True):
    """One server's own settings for Vault. Those of the environment are used only if the configuration has no address."""

    address: str | None = None
    token: Secret | None = None
    namespace: str = ""
    ca_cert: Path | None = None
    ca_path: Path | None = None
    client_cert: Path | None = None
    client_key: Path | None = None
    tls_server_name: str | None = None
    skip_verify: bool = False
    file_dir: Path | None = None  # of ``connect``; None: configurations may name no files
    own_settings: VaultConfiguration | None = None  # its ``ca_config`` at the start; a request may name the same files

    @classmethod
    def from_environ(
        cls, environ: Mapping[str, str], *, file_dir: Path | None, own_settings: VaultConfiguration | None = None
    ) -> VaultLocal:
        """Read Vault's environment variables. Without ``VAULT_ADDR`` the others are ignored."""
        address = environ.get("VAULT_ADDR", "").strip().rstrip("/")
        if not address:
            return cls(file_dir=file_dir, own_settings=own_settings)

        def path(name: str) -> Path | None:
            return Path(environ[name]) if environ.get(name) else None

        token = environ.get("VAULT_TOKEN", "").strip()
        return cls(
            address=address,
            token=Secret(token) if token else None,
            namespace=environ.get("VAULT_NAMESPACE", "").strip("/"),
            ca_cert=path("VAULT_CACERT"),
            ca_path=path("VAULT_CAPATH"),
            client_cert=path("VAULT_CLIENT_CERT"),
            client_key=path("VAULT_CLIENT_KEY"),
            tls_server_name=environ.get("VAULT_TLS_SERVER_NAME") or None,
            skip_verify=environ.get("VAULT_SKIP_VERIFY", "").lower() in ("1", "t", "true"),
            file_dir=file_dir,
            own_settings=own_settings,
        )


def is_credential(key: str) -> bool:
    """Return whether the content of the file that this key names is sent to Vault."""
    return key == "TokenFile" or key.startswith(PARAM_PREFIX)


def address_problem(address: str) -> str | None:
    """Return why an address is invalid. The text never contains the address, because that may contain a password."""
    if _UNSAFE.search(address):
        return _UNSAFE_PROBLEM
    try:
        parts = urlsplit(address)
        port = parts.port
    except ValueError:
        return "is not a URL"
    if parts.scheme not in ("http", "https"):
        return "does not begin with http:// or https://"
    if parts.username is not None or parts.password is not None:
        return "contains a user name or a password"
    if not parts.hostname or port == 0:
        return "has no host, or port 0"
    return "has a query or a fragment" if parts.query or parts.fragment else None


def token_problem(token: str) -> str | None:
    """Return why a token cannot be sent in an HTTP header, or None."""
    if not token:
        return "is empty"
    return _UNSAFE_PROBLEM if _UNSAFE.search(token) else None
