"""The keys of Config for the provider ``vault``: read, completed with stored secrets, and checked.

A redacted or absent secret keeps the stored one only if address and paths are those that it was stored with. So does the
whole login if none is given. A token from a server's environment is used only with the address from there. A request
can name only the files that are in force, or that the settings of this server name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.text import forms
from caserver.common.text.fields import REDACTED, Fields, Secret, fold
from caserver.common.text.text_files import NotAPath, checked_path
from caserver.pki.certificates import certificates_fault
from caserver.server.ca_settings.config_reader import ConfigReader, quoted
from caserver.server.providers.vault.settings import (
    AUTH_KINDS,
    PARAM_PREFIX,
    TEXTS,
    Holds,
    VaultAuthMethod,
    VaultConfiguration,
    VaultLocal,
    address_problem,
    is_credential,
    token_problem,
)

_SLASHED = ("root_pki_path", "intermediate_pki_path", "namespace", "root_pki_namespace", "intermediate_pki_namespace")
AUTH_KEYS = ("Type", "MountPath", "Params")

_PATH = re.compile(r"[A-Za-z0-9._~+@=-]+(/[A-Za-z0-9._~+@=-]+)*")
_FILE = re.compile(r"[^/\\\0]+(/[^/\\\0]+)*")
_REMEDY_FILE = "name a file below connect { file_dir } of the servers, without a slash at the front and without .."


def read(fields: Fields) -> VaultConfiguration:
    """Decode the keys. Blank values are absent; only types are checked."""
    texts = {name: (fields.text(key) or "").strip() or None for key, name in TEXTS.items()}
    for name in _SLASHED:
        texts[name] = (texts[name] or "").strip("/")
    address, ca_cert = texts["address"], texts["ca_cert"]
    with suppress(ValueError):  # ``Completion`` reports it
        ca_cert = (
            ca_cert and "".join(forms.certificates(ca_cert)).strip()
        )  # it is public, and a file may also have a key
    token = fields.secret("Token")
    values: dict[str, object] = {
        **texts,
        "address": None if address is None else address.rstrip("/"),
        "ca_cert": None if ca_cert is None else ca_cert + "\n",
        "token": token if token is not None and token.reveal().strip() else None,
        "tls_skip_verify": fields.flag("TLSSkipVerify"),
        "auth_method": _read_auth(fields) if fields.has("AuthMethod") else None,
    }
    return VaultConfiguration(**values)  # type: ignore[arg-type]  # by the table above


def _read_auth(fields: Fields) -> VaultAuthMethod:
    inner = fields.inner("AuthMethod")
    kind = (inner.text("Type") or "").strip()
    mount_path = (inner.text("MountPath") or "").strip().strip("/") or kind
    given = inner.inner("Params")
    found: dict[str, str | Secret] = {}
    for name, holds in (AUTH_KINDS[kind].params if kind in AUTH_KINDS else {}).items():
        value = given.secret(name) if holds is Holds.SECRET else given.text(name)
        if value is not None and (value.reveal() if isinstance(value, Secret) else value).strip():
            found[name] = value
    if kind in AUTH_KINDS:
        given.finish()
    inner.finish(also_known=AUTH_KEYS)
    return VaultAuthMethod(kind, mount_path, tuple(sorted(found.items(), key=lambda each: each[0])))


def opened(given: Mapping[str, object], secrets: Mapping[str, str]) -> VaultConfiguration:
    """Return a stored configuration with its secrets. Erased secrets are absent."""
    found = read(Fields(given))
    token = secrets.get("Token")
    auth = found.auth_method
    if auth is not None:
        params = {
            name: Secret(secrets[PARAM_PREFIX + name]) if PARAM_PREFIX + name in secrets else value
            for name, value in auth.params
        }
        kept = [each for each in params.items() if not _is_redacted(each[1])]
        auth = replace(auth, params=tuple(sorted(kept, key=lambda each: each[0])))
    return replace(found, token=None if token is None else Secret(token), auth_method=auth)


def shown(given: Mapping[str, object], vault: VaultConfiguration) -> dict[str, object]:
    """Return the caller's Config with redacted secrets."""
    words = {key: _redacted(key, value, vault) for key, value in given.items()}
    fields, auth = Fields(words), vault.auth_method
    if vault.token is not None and not fields.has("Token"):
        words["Token"] = REDACTED
    if vault.token_file is not None and not fields.has("TokenFile"):
        words["TokenFile"] = vault.token_file
    if auth is not None and not fields.has("AuthMethod"):
        params = {name: REDACTED if isinstance(value, Secret) else value for name, value in auth.params}
        words["AuthMethod"] = {"Type": auth.type, "MountPath": auth.mount_path, "Params": params}
    return words


def _has_local_token(vault: VaultConfiguration) -> bool:
    return vault.token is None and vault.token_file is None and vault.auth_method is None


def _redacted(key: str, value: object, vault: VaultConfiguration) -> object:
    match fold(key), value:
        case "token", _:
            return REDACTED if value else value
        case "cacert", str(text) if vault.ca_cert is not None and text.strip() not in {"", vault.ca_cert.strip()}:
            return vault.ca_cert
        case "authmethod", Mapping() if vault.auth_method is not None:
            words = {name: _redacted_params(name, each, vault.auth_method) for name, each in value.items()}
            absent = not any(fold(name) == "params" for name in words) and vault.auth_method.secrets
            return words | {"Params": _redacted_params("Params", {}, vault.auth_method)} if absent else words
        case _:
            return value


def _redacted_params(key: str, value: object, auth: VaultAuthMethod) -> object:
    if fold(key) != "params" or not isinstance(value, Mapping):
        return value
    secret = {fold(name) for name in auth.secrets}
    words = {name: REDACTED if fold(name) in secret else each for name, each in value.items()}
    missing = [name for name in auth.secrets if fold(name) not in {fold(each) for each in words}]
    return words | dict.fromkeys(missing, REDACTED)


def _is_redacted(value: str | Secret | None) -> bool:
    text = value.reveal() if isinstance(value, Secret) else value
    return text is not None and text.strip() == REDACTED


class Completion(Struct, frozen=True):
    """Completes a decoded configuration with stored secrets, and reports its faults in Consul's order."""

    reader: ConfigReader
    stored: VaultConfiguration | None  # in force, with its secrets; None if another provider is
    local: VaultLocal
    over_http: bool

    def complete(self, wanted: VaultConfiguration) -> VaultConfiguration:
        """Return the configuration with its secrets; use it only if there is no fault."""
        complete = self._with_auth(self._with_token(self._with_login(wanted)))
        self._check_credentials(wanted, complete)
        self._check_paths(complete)
        self._check_address(complete)
        self._check_tls(complete)
        self._check_files(complete)
        return complete

    # -- secrets

    def _kept(self, wanted: VaultConfiguration) -> VaultConfiguration | None:
        """Return the stored configuration if its secrets may be used with the wanted one."""
        return self.stored if self.stored is not None and self.stored.place == wanted.place else None

    def _with_login(self, wanted: VaultConfiguration) -> VaultConfiguration:
        """Keep the stored login if none is given; ``_with_token`` keeps a stored token."""
        kept = self._kept(wanted)
        if kept is None or not _has_local_token(wanted):
            return wanted
        return replace(wanted, token_file=kept.token_file, auth_method=kept.auth_method)

    def _with_token(self, wanted: VaultConfiguration) -> VaultConfiguration:
        if wanted.token is not None and not _is_redacted(wanted.token):
            return replace(wanted, token=Secret(wanted.token.reveal().strip()))
        kept = self._kept(wanted)
        left_out = wanted.token is None
        if left_out and (wanted.token_file is not None or wanted.auth_method is not None):
            return wanted
        if kept is not None and kept.token is not None:
            return replace(wanted, token=kept.token)
        if not left_out:
            self.reader.fault("Token", f"is {REDACTED}, {self._why_not()}", "give the token itself")
        return replace(wanted, token=None)

    def _with_auth(self, wanted: VaultConfiguration) -> VaultConfiguration:
        auth = wanted.auth_method
        if auth is None:
            return wanted
        kept = self._kept(wanted)
        login = None if kept is None else kept.auth_method
        former = dict(login.params) if login is not None and _same_login(login, auth) else {}
        secret = {name for name, value in former.items() if isinstance(value, Secret)}
        params = dict(auth.params)
        for name, value in auth.params:
            if _is_redacted(value):
                del params[name]
                if name not in secret:
                    problem = f"{name} is {REDACTED}, {self._why_not()}"
                    self.reader.fault("AuthMethod", problem, "give the value itself")
        params |= {name: former[name] for name in secret - params.keys()}
        return replace(wanted, auth_method=replace(auth, params=tuple(sorted(params.items(), key=lambda it: it[0]))))

    def _why_not(self) -> str:
        return (
            "and none is stored to keep"
            if self.stored is None
            else "but it is kept only for the same Address and paths"
        )

    # -- faults

    def _check_credentials(self, wanted: VaultConfiguration, complete: VaultConfiguration) -> None:
        fault = self.reader.fault
        token, auth = complete.token, complete.auth_method
        if token is not None and auth is not None:
            heading = "only one of Vault token or Vault auth method can be provided, but not both"
            fault("AuthMethod", "is given beside Token", "give one of them", heading)
        if complete.token_file is not None and (token is not None or auth is not None):
            fault("TokenFile", f"is given beside {'Token' if token else 'AuthMethod'}", "give one of them")
        if token is not None and (problem := token_problem(token.reveal())) is not None:
            fault("Token", problem, "give the token alone")
        if wanted.token is None and _has_local_token(complete):
            self._check_local_token(complete)
        if auth is not None:
            self._check_auth(auth)

    def _check_local_token(self, complete: VaultConfiguration) -> None:
        if complete.address is None and self.local.token is not None:
            return
        remedy = "give Token, TokenFile or AuthMethod"
        if complete.address is not None and self.local.token is not None:
            remedy += "; VAULT_TOKEN of this server is used with its own VAULT_ADDR only, that is without Address"
        self.reader.fault("Token", "is missing", remedy, "must provide a Vault token")

    def _check_auth(self, auth: VaultAuthMethod) -> None:
        if auth.type not in AUTH_KINDS:
            known = ", ".join(AUTH_KINDS)
            self.reader.fault(
                "AuthMethod",
                f"Type {quoted(auth.type)} is not known" if auth.type else "has no Type",
                f"use one of {known}; for any other login, let Vault Agent write the token to a file, "
                "and give TokenFile instead of AuthMethod",
                f"auth method {quoted(auth.type)} is not supported",
            )
            return
        if not _PATH.fullmatch(auth.mount_path):
            self.reader.fault("AuthMethod", f"MountPath {quoted(auth.mount_path)} is no path", "give it as in Vault")
        given, kind = dict(auth.params), AUTH_KINDS[auth.type]
        for group in kind.needs:
            if not any(name in given for name in group):
                remedy = f"{auth.type} needs it"
                if kind.params[group[-1]] is Holds.FILE:  # Consul has defaults, which any Address would receive
                    remedy += f"; {group[-1]} has no default, and names a file below connect {{ file_dir }}"
                self.reader.fault("AuthMethod", f"Params lack {' or '.join(group)}", remedy)

    def _check_paths(self, complete: VaultConfiguration) -> None:
        for key, path, heading in (
            ("RootPKIPath", complete.root_pki_path, "must provide a valid path to a root PKI backend"),
            (
                "IntermediatePKIPath",
                complete.intermediate_pki_path,
                "must provide a valid path for the intermediate PKI backend",
            ),
        ):
            if not path and self.reader.decoded(key):
                self.reader.fault(key, "is missing", "name the path of a pki secrets engine", heading)
            elif path and not _is_path(path):
                self.reader.fault(key, f"{quoted(path)} is no path", "use letters, digits, - _ . and / between them")
        same = (complete.root_namespace, complete.root_pki_path) == (
            complete.intermediate_namespace,
            complete.intermediate_pki_path,
        )
        if same and complete.root_pki_path:
            self.reader.fault("IntermediatePKIPath", "is RootPKIPath too", "give the intermediate a path of its own")
        for key, name in (
            ("Namespace", complete.namespace),
            ("RootPKINamespace", complete.root_pki_namespace),
            ("IntermediatePKINamespace", complete.intermediate_pki_namespace),
        ):
            if name and not _is_path(name):
                self.reader.fault(key, f"{quoted(name)} is no namespace", "give it as in Vault")

    def _check_address(self, complete: VaultConfiguration) -> None:
        if complete.address is None:
            if self.local.address is None and self.reader.decoded("Address"):
                self.reader.fault(
                    "Address", "is missing", "give the URL of Vault, or set VAULT_ADDR for the agent of every server"
                )
            return
        problem = address_problem(complete.address)
        if problem is not None:
            self.reader.fault("Address", problem, "give a URL such as https://vault.example.com:8200")

    def _check_tls(self, complete: VaultConfiguration) -> None:
        if sum(each is not None for each in (complete.ca_cert, complete.ca_file, complete.ca_path)) > 1:
            self.reader.fault("CACert", "is given beside CAFile or CAPath", "give one of them")
        if (complete.cert_file is None) != (complete.key_file is None):
            missing = "CertFile" if complete.cert_file is None else "KeyFile"
            self.reader.fault(missing, "is missing beside the other", "give both, or neither")
        if complete.ca_cert is not None and (fault := certificates_fault(complete.ca_cert)):
            self.reader.fault("CACert", "holds no certificate that can be read", fault)

    def _check_files(self, complete: VaultConfiguration) -> None:
        stored = {} if self.stored is None else self.stored.files
        for key, name in complete.files.items():
            if not self.over_http and stored.get(key) != name and (problem := self._content_problem(name)):
                self.reader.fault(key, problem, "give the name of a file below connect { file_dir }")
            elif self.over_http:
                self._check_requested_file(key, name, complete.address)
            elif self.local.file_dir is None:
                remedy = 'set connect { file_dir = "..." } to the directory of such files on every server'
                self.reader.fault(key, "names a file, and connect { file_dir } is not set", remedy)
            elif not _is_file_name(name):
                self.reader.fault(key, f"{quoted(name)} does not name a file below file_dir", _REMEDY_FILE)

    def _content_problem(self, name: str) -> str:
        """A secret in place of a name must not be stored, because names are shown and logged."""
        try:
            checked_path(name, within=self.local.file_dir)
        except NotAPath as exc:
            return str(exc.strerror)
        return ""

    def _check_requested_file(self, key: str, name: str, address: str | None) -> None:
        """Prevent that an API caller chooses which file a server reads, or where the server sends a secret from it."""
        stored = _if_it_names(self.stored, key, name)
        own = _if_it_names(self.local.own_settings, key, name)
        if own is not None and own.address == address:
            return
        remedy = (
            "name the file in ca_config of every server, with this Address, and restart them (`caserver help vault`)"
        )
        if stored is not None:
            if stored.address == address or not is_credential(key):
                return
            problem = "holds a secret of the servers, which goes to the stored Address only"
        elif own is not None:
            allowed = own.address or "in its VAULT_ADDR"
            problem = f"the leader's own settings name {quoted(name)} only for the Address {allowed}"
        else:  # the value is not shown, because it may be the secret itself
            problem = (
                "names a file of the servers, which is not taken over HTTP unless the leader's own settings name it"
            )
        instead = {"TokenFile": "Token", "CAFile": "CACert", "CAPath": "CACert"}.get(key)
        self.reader.fault(key, problem, f"give {instead} itself, or {remedy}" if instead else remedy)


def _if_it_names(settings: VaultConfiguration | None, key: str, name: str) -> VaultConfiguration | None:
    return settings if settings is not None and settings.files.get(key) == name else None


def _same_login(one: VaultAuthMethod, other: VaultAuthMethod) -> bool:
    return (one.type, one.mount_path) == (other.type, other.mount_path)


def _is_path(text: str) -> bool:
    return _PATH.fullmatch(text) is not None and not {".", ".."} & set(text.split("/"))


def _is_file_name(text: str) -> bool:
    return _FILE.fullmatch(text) is not None and not {".", ".."} & set(text.split("/"))
