"""Messages of the SPIFFE Workload API and of Envoy's secret discovery service (SDS).

Built at run time, so that no protoc is needed. They have a descriptor pool and names of their own, because a process may
have only one message of a name in protobuf's default pool, and other SPIFFE libraries register theirs there. Only field
numbers and type URLs are sent. Fields that caserver does not use are left out; protobuf ignores them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, EncodeError
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.struct_pb2 import Struct

from caserver.errors import InvalidRequest

SVID_PATH = "/SpiffeWorkloadAPI/FetchX509SVID"
BUNDLES_PATH = "/SpiffeWorkloadAPI/FetchX509Bundles"
JWT_SVID_PATH = "/SpiffeWorkloadAPI/FetchJWTSVID"
JWT_BUNDLES_PATH = "/SpiffeWorkloadAPI/FetchJWTBundles"
VALIDATE_PATH = "/SpiffeWorkloadAPI/ValidateJWTSVID"
SECURITY_HEADER = (
    "workload.spiffe.io",
    "true",
)  # of the Workload API; a client that was tricked into a request lacks it

_TLS = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3."
SECRET_TYPE = _TLS + "Secret"
SPIFFE_VALIDATOR_TYPE = _TLS + "SPIFFECertValidatorConfig"

_PACKAGE = "caserver.workload"
# Message: its fields as "number type"; "*" means repeated. A map is a repeated message of key and value.
_MESSAGES = {
    "X509SVIDRequest": {},
    "X509SVIDResponse": {"svids": "1 *X509SVID", "federated_bundles": "3 *Bundle"},
    "X509SVID": {
        "spiffe_id": "1 string",
        "x509_svid": "2 bytes",
        "x509_svid_key": "3 bytes",
        "bundle": "4 bytes",
        "hint": "5 string",
    },
    "X509BundlesResponse": {"bundles": "2 *Bundle"},
    "Bundle": {"key": "1 string", "value": "2 bytes"},
    "JWTSVIDRequest": {"audience": "1 *string", "spiffe_id": "2 string"},
    "JWTSVIDResponse": {"svids": "1 *JWTSVID"},
    "JWTSVID": {"spiffe_id": "1 string", "svid": "2 string", "hint": "3 string"},
    "JWTBundlesResponse": {"bundles": "1 *Bundle"},
    "ValidateJWTSVIDRequest": {"audience": "1 string", "svid": "2 string"},
    "ValidateJWTSVIDResponse": {"spiffe_id": "1 string", "claims": "2 bytes"},  # see ``encoded_struct``
    "DiscoveryRequest": {
        "version_info": "1 string",
        "node": "2 Node",
        "resource_names": "3 *string",
        "response_nonce": "5 string",
        "error_detail": "6 ErrorDetail",
    },
    "Node": {"metadata": "3 Metadata"},
    "Metadata": {"fields": "1 *MetadataField"},
    "MetadataField": {"key": "1 string", "value": "2 MetadataValue"},
    "MetadataValue": {"bool_value": "4 bool"},
    "ErrorDetail": {"message": "2 string"},
    "DiscoveryResponse": {
        "version_info": "1 string",
        "resources": "2 *Typed",
        "type_url": "4 string",
        "nonce": "5 string",
    },
    "Typed": {"type_url": "1 string", "value": "2 bytes"},
    "Secret": {"name": "1 string", "tls_certificate": "2 TlsCertificate", "validation_context": "4 ValidationContext"},
    "TlsCertificate": {"certificate_chain": "1 DataSource", "private_key": "2 DataSource"},
    "DataSource": {"inline_bytes": "2 bytes"},
    "ValidationContext": {"trusted_ca": "1 DataSource", "custom_validator_config": "12 Extension"},
    "Extension": {"name": "1 string", "typed_config": "2 Typed"},
    "SpiffeValidator": {"trust_domains": "1 *TrustDomain"},
    "TrustDomain": {"name": "1 string", "trust_bundle": "2 DataSource"},
}
_SCALARS = {
    "string": FieldDescriptorProto.TYPE_STRING,
    "bytes": FieldDescriptorProto.TYPE_BYTES,
    "bool": FieldDescriptorProto.TYPE_BOOL,
}


def _pool() -> DescriptorPool:
    file = FileDescriptorProto(name="workload.proto", package=_PACKAGE, syntax="proto3")
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        for field, description in fields.items():
            number, kind = description.split()
            added = message.field.add(name=field, number=int(number), label=FieldDescriptorProto.LABEL_OPTIONAL)
            if kind.startswith("*"):
                added.label, kind = FieldDescriptorProto.LABEL_REPEATED, kind[1:]
            if kind in _SCALARS:
                added.type = _SCALARS[kind]
            else:
                added.type, added.type_name = FieldDescriptorProto.TYPE_MESSAGE, f".{_PACKAGE}.{kind}"
    pool = DescriptorPool()
    pool.Add(file)
    return pool


_POOL = _pool()


def _class(name: str) -> Any:
    return GetMessageClass(_POOL.FindMessageTypeByName(f"{_PACKAGE}.{name}"))


X509SVIDRequest = _class("X509SVIDRequest")
X509SVIDResponse = _class("X509SVIDResponse")
X509BundlesResponse = _class("X509BundlesResponse")
JWTSVIDRequest = _class("JWTSVIDRequest")
JWTSVIDResponse = _class("JWTSVIDResponse")
JWTBundlesResponse = _class("JWTBundlesResponse")
ValidateJWTSVIDRequest = _class("ValidateJWTSVIDRequest")
ValidateJWTSVIDResponse = _class("ValidateJWTSVIDResponse")
DiscoveryRequest = _class("DiscoveryRequest")
DiscoveryResponse = _class("DiscoveryResponse")
Secret = _class("Secret")
SpiffeValidator = _class("SpiffeValidator")


def read_request(kind: Any, data: bytes) -> Any:
    """Parse a message of one of the classes above; InvalidRequest if it is malformed."""
    try:
        return kind.FromString(data)
    except DecodeError, UnicodeDecodeError:
        raise InvalidRequest(f"the request is not a {kind.DESCRIPTOR.name}") from None


def read_discovery_request(data: bytes) -> Any:
    """Parse a request of Envoy; InvalidRequest if it is malformed."""
    return read_request(DiscoveryRequest, data)


def encoded_struct(members: Mapping[str, Any]) -> bytes:
    """Return a JSON object as a google.protobuf.Struct; ValueError if that cannot hold it."""
    message = Struct()
    try:
        message.update(members)
        return bytes(message.SerializeToString())
    except (EncodeError, OverflowError) as exc:
        raise ValueError(str(exc)) from None
