"""The keys of the CA configuration that belong to one provider, with their meanings. The factory of each provider reads them.

The keys that all providers share are in ``ca_settings.config_reader``.
"""

from __future__ import annotations

from caserver.common.text.setting import Setting
from caserver.pki.operator_root import WITHOUT_URI

_WITHOUT_URI = Setting(
    WITHOUT_URI, "Accepts a `RootCert` although it does not have the trust domain as a URI name.", default=False
)

BUILTIN_SETTINGS = (
    Setting(
        "PrivateKey",
        "The private key for `RootCert`, as PEM. You can omit it if the cluster has stored this key already.",
        otherwise="generated",
    ),
    Setting(
        "RootCert",
        "Your own root CA certificate, as PEM. It can also be an [intermediate with its "
        "chain](../guides/external-root.md).",
        otherwise="generated",
    ),
    _WITHOUT_URI,
)
PKCS11_SETTINGS = (
    Setting(
        "KeyLabel",
        "The label of an existing private key in the HSM. Without `RootCert`, caserver creates a root certificate for "
        "this key. For that, the HSM must also have the public key.",
        otherwise="generated",
    ),
    Setting(
        "RootCert",
        "The certificate for the key in `KeyLabel`, as PEM. It is a root CA certificate, or an intermediate with its "
        "chain.",
        otherwise="generated",
    ),
    _WITHOUT_URI,
)
VAULT_SETTINGS = (
    Setting(
        "Address",
        "The URL of Vault. Without this setting, the leader also uses `VAULT_TOKEN` and the other `VAULT_` variables of "
        "its environment. The configuration that you read then names these variables in `AddressSource` and `TokenSource`.",
        otherwise="`VAULT_ADDR` of the leader",
    ),
    Setting("TokenFile", "A file that contains the Vault token, instead of `Token`."),
    Setting(
        "RootPKIPath",
        "The path of the PKI engine in Vault that holds the root CA. The path may contain slashes.",
        otherwise="required",
    ),
    Setting(
        "IntermediatePKIPath",
        "The path of the PKI engine in Vault that holds the intermediate. This intermediate signs the leaves.",
        otherwise="required",
    ),
    Setting("Namespace", "The Vault namespace of the token and of both PKI engines."),
    Setting("RootPKINamespace", "The Vault namespace of `RootPKIPath`.", otherwise="`Namespace`"),
    Setting("IntermediatePKINamespace", "The Vault namespace of `IntermediatePKIPath`.", otherwise="`Namespace`"),
    Setting(
        "CACert",
        "The CAs that may sign the HTTPS certificate of Vault, as PEM text.",
        otherwise="the CAs of the system",
    ),
    Setting("CAFile", "A PEM file with the CAs that may sign the HTTPS certificate of Vault."),
    Setting("CAPath", "A directory of PEM files with the CAs that may sign the HTTPS certificate of Vault."),
    Setting("CertFile", "A file with the client certificate that the servers present to Vault."),
    Setting("KeyFile", "A file with the private key for `CertFile`."),
    Setting(
        "TLSServerName", "The name that the HTTPS certificate of Vault must have.", otherwise="the host in `Address`"
    ),
    Setting(
        "Token",
        "The token with which the servers call Vault. The cluster stores it encrypted, and shows it as `<redacted>`. "
        "A new configuration may omit the token if address, paths and namespaces stay the same.",
    ),
    Setting(
        "TLSSkipVerify",
        "Turns off the check of Vault's HTTPS certificate. This is unsafe, and the log warns of it.",
        default=False,
    ),
    Setting(
        "AuthMethod",
        "A block that says how the servers [log in to Vault](providers.md#login), instead of using a fixed token.",
    ),
)
