"""TLS settings of the HTTPS listener. ``listener_tls`` reads the files."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from msgspec import Struct

from caserver.common.file_types import is_dir, is_file
from caserver.common.settings.paths import may_reach
from caserver.common.text.fields import FaultyConfig, Fields
from caserver.common.text.text_files import path_setting
from caserver.server.config.addresses import is_host, is_wildcard
from caserver.server.config.known_keys import DEFAULTS
from caserver.server.config.reader import ConfigReader

# Consul's name of a version -> whether it is supported.
_VERSIONS = {"tls10": False, "tls11": False, "tls12": True, "tls13": True}
_NEWER = {"TLSv1_0": "tls10", "TLSv1_1": "tls11", "TLSv1_2": "tls12", "TLSv1_3": "tls13"}  # since Consul 1.12
_MIN: str = DEFAULTS["tls_min_version"]
# Consul's cipher suites with forward secrecy and authenticated encryption -> their names in OpenSSL.
_SUITES = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}


class TLSFiles(Struct, frozen=True):
    """PEM files and TLS options of the HTTPS listener."""

    cert_file: Path | None  # None, like key_file: the server issues its certificate itself
    key_file: Path | None
    ca_file: Path | None  # CAs of client certificates
    verify_incoming: bool  # a client certificate is required
    min_version: str = _MIN  # or tls13
    ca_path: Path | None = None  # directory of more such CAs
    cipher_suites: tuple[str, ...] = ()  # for TLS 1.2, in OpenSSL's names; empty: all secure ones
    prefer_server_ciphers: bool = False
    names: tuple[str, ...] = ()  # further ones for the certificate that the server issues


CheckTLS = Callable[[TLSFiles], object]  # raises FaultyConfig for unusable files

_FILES = ("cert_file", "key_file", "ca_file", "ca_path")
_LAYERED = (*_FILES, "verify_incoming", "tls_min_version", "tls_cipher_suites")


class _Layers:
    """TLS keys in order of precedence: ``tls { https { } }``, ``tls { defaults { } }``, then the top level."""

    def __init__(self, reader: ConfigReader, top: Fields) -> None:
        given = reader.section("tls", top.mapping("tls"))
        newer = [reader.section(f"tls.{name}", given.mapping(name)) for name in ("https", "defaults")]
        self.auto, self.names = given.flag("auto"), _names(given)
        if self.names and not self.auto:
            given.fault("names", "has no meaning without auto = true", "set that, or remove names")
        reader.done(given)
        for fields in newer:
            for key in _LAYERED:
                fields.raw(key)  # marks the key as known in every table
            reader.done(fields)
            fields.faults = top.faults  # collects later faults in one place
        self._layers = [*newer, top]

    def of(self, key: str) -> Fields:
        """Return the first table that sets ``key``, or the top level."""
        found = [fields for fields in self._layers if fields.has(key)]  # also marks the key as known
        return found[0] if found else self._layers[-1]


def read_tls(reader: ConfigReader, top: Fields, check_tls: CheckTLS | None) -> TLSFiles | None:
    """Return the TLS settings, checked by ``check_tls``; None if there is no certificate and therefore no HTTPS."""
    layers, before = _Layers(reader, top), len(top.faults)
    cert, key, ca, ca_path = _paths(layers)
    files_exist = len(top.faults) == before
    verifying = _verifying_keys(layers)
    suites, prefer = _suites(reader, layers), top.flag("tls_prefer_server_cipher_suites")
    min_version = _min_version(layers)
    found = TLSFiles(cert, key, ca, bool(verifying), min_version, ca_path, suites, prefer, layers.names)
    _check_certificate(layers, top, found)
    if verifying:
        _check_verification(layers, verifying[0], found)
    if not (layers.auto or (cert and key)):
        return None
    if check_tls is not None and files_exist:
        try:
            check_tls(found)
        except FaultyConfig as exc:
            reader.faults.extend(exc.faults)
    return found


def _paths(layers: _Layers) -> tuple[Path | None, ...]:
    """Return ``cert_file``, ``key_file``, ``ca_file`` and ``ca_path``."""
    files = [_path(layers.of(each), each, is_file, "file") for each in ("cert_file", "key_file", "ca_file")]
    return *files, _path(layers.of("ca_path"), "ca_path", is_dir, "directory")


def _verifying_keys(layers: _Layers) -> list[str]:
    """Return the keys that ask for client certificates. Both are read, because an unread key is reported as unknown."""
    return [each for each in ("verify_incoming_https", "verify_incoming") if layers.of(each).flag(each)]


def _check_certificate(layers: _Layers, top: Fields, found: TLSFiles) -> None:
    """Report a certificate or key beside ``auto``, and a certificate or key that is given alone."""
    if layers.auto and (found.cert_file or found.key_file):
        own = "cert_file" if found.cert_file else "key_file"
        layers.of(own).fault(own, "is given beside tls { auto = true }", "keep one of them")
    elif (found.cert_file is None) != (found.key_file is None):
        missing = "key_file" if found.key_file is None else "cert_file"
        top.fault(missing, "missing", "HTTPS needs cert_file and key_file")


def _check_verification(layers: _Layers, key: str, found: TLSFiles) -> None:
    """Report that ``key`` asks for client certificates, although the server lacks HTTPS or a CA to verify them."""
    has_https, has_ca = found.cert_file or layers.auto, found.ca_file or found.ca_path
    if not (has_https and has_ca):
        problem = f"needs {'' if layers.auto else 'cert_file, key_file and '}ca_file or ca_path"
        layers.of(key).fault(key, problem, f"set them, or remove {key}")


def _names(fields: Fields) -> tuple[str, ...]:
    names = tuple(each.removeprefix("[").removesuffix("]") for each in fields.texts("names"))
    for each in names:
        if not is_host(each.removeprefix("*.")) or is_wildcard(each):
            fields.fault("names", f'"{each}" is not a name', "give DNS names or IP addresses, without a port")
    return names


def _min_version(layers: _Layers) -> str:
    fields = layers.of("tls_min_version")
    given = fields.text("tls_min_version") or _MIN
    text = _NEWER.get(given, given)
    if text not in _VERSIONS:
        fields.fault("tls_min_version", f'"{given}" is not a version of TLS', "use tls12 or tls13")
    elif not _VERSIONS[text]:
        fields.fault("tls_min_version", f"{given} is not supported because it is insecure", "use tls12 or tls13")
    return text if _VERSIONS.get(text) else _MIN


def _suites(reader: ConfigReader, layers: _Layers) -> tuple[str, ...]:
    """Return the secure ones among the listed suites, and warn of the others."""
    fields = layers.of("tls_cipher_suites")
    listed = [each for text in fields.texts("tls_cipher_suites") for each in re.split(r"[\s,]+", text) if each]
    safe = tuple(dict.fromkeys(_SUITES[each] for each in listed if each in _SUITES))
    left_out = [each for each in listed if each not in _SUITES]
    if listed and not safe:
        fields.fault(
            "tls_cipher_suites",
            f"none of these suites is supported: {', '.join(left_out)}",
            "list suites with ECDHE and AES-GCM or ChaCha20, or remove tls_cipher_suites to allow all of them",
        )
    elif left_out:
        reader.warnings.append(f"tls_cipher_suites: ignored because they are not supported: {', '.join(left_out)}")
    return safe


def _path(fields: Fields, key: str, exists: Callable[[Path], bool], kind: str) -> Path | None:
    text = fields.text(key)
    if not text:
        return None
    if path_setting(fields, key) and may_reach(fields, key, Path(text)) and not exists(Path(text)):
        fields.fault(key, f"{text} is not a {kind}", "check the path and its permissions")
    return Path(text)
