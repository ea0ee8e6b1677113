"""Find the Vault server and the credentials that a configuration means on this server.

The configuration is replicated, but VAULT_ADDR, VAULT_TOKEN and files are local. A local token goes only to the local VAULT_ADDR,
and every file must be in the directory ``connect { file_dir }``.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from pathlib import Path

from msgspec import Struct

from caserver.common.file_types import exists
from caserver.common.text.fields import Fault, Secret, fault_text
from caserver.errors import InvalidConfig
from caserver.remedies import outside
from caserver.server.providers.vault.settings import (
    VaultAuthMethod,
    VaultConfiguration,
    VaultLocal,
    address_problem,
    token_problem,
)

_HEADING = "error configuring provider: must provide a Vault"  # Consul's text


class Login(Struct, frozen=True):
    """An auth method and its parameters; those in ``files`` are read for each login."""

    type: str
    mount_path: str
    params: tuple[tuple[str, Secret], ...]
    files: tuple[tuple[str, Path], ...] = ()


@dataclass(frozen=True, slots=True)
class VaultServer:
    """Address, credentials and TLS settings of a server. Equal endpoints share one session."""

    address: str  # without credentials, so it is safe to log
    namespace: str = ""
    token: Secret | None = None
    token_file: Path | None = None
    login: Login | None = None
    ca_cert: str | None = field(default=None, repr=False)  # PEM
    ca_file: Path | None = None
    ca_path: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    tls_server_name: str | None = None
    tls_skip_verify: bool = False

    @property
    def is_https(self) -> bool:
        """Whether the connection uses TLS."""
        return self.address.startswith("https://")


def resolve(wanted: VaultConfiguration, local: VaultLocal) -> VaultServer:
    """Combine the configuration with the settings of this server; InvalidConfig with every missing or invalid setting."""
    faults: list[Fault] = []
    files = _Files(local.file_dir, faults)
    own = local if wanted.address is None else VaultLocal()  # local settings apply only to the local address
    has_client_cert = wanted.cert_file is not None or wanted.key_file is not None
    has_ca = wanted.ca_cert or wanted.ca_file or wanted.ca_path
    endpoint = VaultServer(
        address=_address(wanted, local, faults),
        namespace=wanted.namespace or own.namespace,
        token=_token(wanted, local, faults),
        token_file=files.path("TokenFile", wanted.token_file),
        login=None if wanted.auth_method is None else _login(wanted.auth_method, files),
        ca_cert=wanted.ca_cert,
        ca_file=files.path("CAFile", wanted.ca_file) if has_ca else own.ca_cert,
        ca_path=files.path("CAPath", wanted.ca_path) if has_ca else own.ca_path,
        cert_file=files.path("CertFile", wanted.cert_file) if has_client_cert else own.client_cert,
        key_file=files.path("KeyFile", wanted.key_file) if has_client_cert else own.client_key,
        tls_server_name=wanted.tls_server_name or own.tls_server_name,
        tls_skip_verify=wanted.tls_skip_verify or own.skip_verify,
    )
    if (endpoint.cert_file is None) != (endpoint.key_file is None):
        faults.append(Fault("CertFile", "needs KeyFile, and KeyFile needs CertFile", "set both or neither"))
    if faults:
        *earlier, last = faults  # each line of the text ends with its own remedy
        raise InvalidConfig(fault_text([*earlier, replace(last, remedy="")])).with_remedy(outside(last.remedy))
    return endpoint


def _address(wanted: VaultConfiguration, local: VaultLocal, faults: list[Fault]) -> str:
    key, address = ("Address", wanted.address) if wanted.address is not None else ("VAULT_ADDR", local.address)
    if address is None:
        remedy = "set Address, or VAULT_ADDR in the environment of every server"
        faults.append(Fault("Address", "is missing, and this server has no VAULT_ADDR", remedy, f"{_HEADING} address"))
        return ""
    problem = address_problem(address)
    if problem is not None:
        faults.append(Fault(key, problem, 'use scheme, host and port, such as "https://vault.example.com:8200"'))
    return address.rstrip("/")


def _token(wanted: VaultConfiguration, local: VaultLocal, faults: list[Fault]) -> Secret | None:
    token = wanted.token
    if token is None and wanted.auth_method is None and wanted.token_file is None:
        token = local.token if wanted.address is None else None
        if token is None:
            problem = "is missing"
            if local.token is not None:
                problem += ", and this server sends its VAULT_TOKEN only to its VAULT_ADDR"
            remedy = "set Token, TokenFile or AuthMethod, or omit Address and set VAULT_ADDR and VAULT_TOKEN"
            faults.append(Fault("Token", problem, remedy, f"{_HEADING} token"))
    if token is None:
        return None
    text = token.reveal().strip()
    problem_of = token_problem(text)
    if problem_of is not None:
        faults.append(Fault("Token", problem_of, "set it to the token only"))
    return Secret(text)


class _Files:
    """Finds files in ``file_dir``."""

    def __init__(self, directory: Path | None, faults: list[Fault]) -> None:
        self._directory = directory
        self._faults = faults

    def path(self, key: str, name: str | None) -> Path | None:
        """Return the path of the file that the setting ``key`` names, or add a fault."""
        if name is None:
            return None
        if self._directory is None:
            remedy = "set connect { file_dir } to its directory on every server"
            self._faults.append(Fault(key, "names a file, but this server has no file_dir", remedy))
            return None
        directory = self._directory.resolve()
        found = (directory / name).resolve()
        if not found.is_relative_to(directory):
            self._faults.append(Fault(key, f'"{name}" is outside file_dir', "use the name of a file in file_dir"))
        elif not exists(found):
            remedy = f"copy {name} to {self._directory} on every server"
            self._faults.append(Fault(key, f'"{name}" does not exist on this server', remedy))
        return directory / name  # not resolved: Kubernetes replaces the links when a secret changes


# Parameters that name a file, and the parameter that the file contains.
_FILE_PARAMS = {"role_id_file_path": "role_id", "secret_id_file_path": "secret_id", "path": "jwt", "token_path": "jwt"}


def _login(method: VaultAuthMethod, files: _Files) -> Login:
    named = method.files
    found = [(_FILE_PARAMS[key], files.path(f"AuthMethod.Params.{key}", name)) for key, name in named.items()]
    given = [(key, method.param(key)) for key, _ in method.params if key not in named]
    return Login(
        method.type,
        method.mount_path,
        tuple((key, Secret(text)) for key, text in given if text is not None),
        tuple((key, path) for key, path in found if path is not None),
    )
