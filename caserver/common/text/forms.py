"""The one reader of certificates and bundles, in the forms in which people and programs hand them over.

It knows PEM, DER, PKCS#7, base64 of all these, any of them joined by ``cat``, SPIFFE bundles, and what ``spire-server bundle``
prints. It finds the certificates, and ``pki`` checks them. A refusal says what the input appears to be, and never quotes it.
"""

from __future__ import annotations

import base64
import codecs
import json
import re
import warnings
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from caserver.common.text import pem, untrusted_json

_VALUES_MAX = 200_000  # in JSON; a partner may have thousands of JWT keys
_JOINED_MAX = 1000
_MARKS = (  # UTF-32 first: its mark begins with that of UTF-16
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
)
_LENGTH = rb"(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
# How DER begins, with the label that it has in PEM. `~` stands for the head of a SEQUENCE. The first match counts.
_STARTS = (
    (rb"~~\xa0\x03\x02\x01", "CERTIFICATE"),
    (rb"~\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02", "PKCS7"),
    (rb"~~\x02\x01\x00\x30(?:\x00|" + _LENGTH + rb"\x31)", "CERTIFICATE REQUEST"),
    (rb"~~(?:\x02\x01\x01)?~\x06.{9,600}?\x31.{9,300}?(?<!\x30[\x1e\x20])(?<!Z)\x17\x0d[0-9]{12}Z", "X509 CRL"),
    (rb"~~\x02.{2,22}~\x06", "CERTIFICATE"),  # of version 1
    (rb"~\x02\x01\x03~\x06", "PKCS12"),
    (rb"~\x02\x01[\x00\x01]~\x06", "PRIVATE KEY"),
    (rb"~\x02\x01\x01\x04", "EC PRIVATE KEY"),
    (rb"~\x02\x01\x00\x02", "RSA PRIVATE KEY"),
    (rb"~~\x06.\x2a\x86\x48\x86\xf7\x0d\x01[\x05\x0c]", "ENCRYPTED PRIVATE KEY"),
    (rb"~~\x06", "PUBLIC KEY"),
)
_PKCS12 = "PKCS#12 (.p12 or .pfx)", "convert it with: openssl pkcs12 -in FILE -nokeys (for its key: -nocerts -nodes)"
_CONTAINERS = (
    (
        (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce"),
        ("a Java keystore", "print its certificates with: keytool -list -rfc -keystore FILE"),
    ),
    ((b"\x1f\x8b",), ("compressed with gzip", "unpack it with gunzip")),
    ((b"PK\x03\x04",), ("a ZIP archive", "unpack it with unzip")),
    ((b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"BZh91AY"), ("compressed", "unpack it")),
)
_OTHER_BLOCKS = (  # by the end of their label
    ("PRIVATE KEY", "a private key", "keep it secret, and give the certificate that belongs to it"),
    ("REQUEST", "a CSR", "have it signed, and give the certificate that the CA returns"),
    ("PUBLIC KEY", "a public key", "give the certificate that belongs to it"),
    ("CRL", "a revocation list", "give the certificate of the CA that has signed it"),
    ("PKCS12", *_PKCS12),
)
_ANY_FORM = "give a file with certificates in PEM, DER or PKCS#7, or a SPIFFE bundle"
_AS_SPIFFE = "get the bundle in the SPIFFE format, as `spire-server bundle show -format spiffe` prints it"
_PAGE = re.compile(
    r"\s*+(?:<!--.*?-->\s*+)?<(?:!doctype|html|head|body|meta|title|script|\?xml)\b", re.IGNORECASE | re.DOTALL
)
_TITLE = re.compile(r"^[ \t]*+\*{3,}+\s*+\* (\S++)\s*+\*{3,}+[ \t]*+$", re.MULTILINE)  # of `spire-server bundle list`
_OBJECT = re.compile(r'^[ \t\ufeff]*+(?=\{\s*+["}])', re.MULTILINE)
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*+[A-Za-z]")  # of a terminal, as with `kubectl exec -t`
_BASE64 = re.compile(r"[A-Za-z0-9+/]++={0,2}")
_BASE64_LINE = re.compile(r"[A-Za-z0-9+/]{60,}+")
_PEM_LINE = re.compile(rf"{_BASE64_LINE.pattern}|^\ufeff?-----BEGIN ", re.MULTILINE)
_BARE = re.compile(  # lines of base64 that begin like DER, PEM or JSON
    r"^[ \t\ufeff]*+(?=M[I-J]|LS0t|e[wy])(?:[ \t]*+[A-Za-z0-9+/]{60,}+[ \t]*+\n)*(?:[ \t]*+[A-Za-z0-9+/]*+={0,2}[ \t]*+$)?",
    re.MULTILINE,
)
_BARE_START = re.compile(r"^[ \t\ufeff]*+((?:[A-Za-z0-9+/]{4}){4,16})", re.MULTILINE)
_CHAIN_MARKS = (b"-----BEGIN C", b"-----BEGIN X509 CE", b"-----BEGIN TR", b"-----BEGIN PKCS")
_WIDE = re.compile(rb"(?:[!-~]\0{1,3}){10}")  # ASCII in UTF-16 or UTF-32
_INNER_DER = re.compile(  # a certificate or PKCS#7 after text. UTF-8 never has these bytes
    rb"\x30(?:\x80|\x81.|\x82..|\x83...)(?:\x30(?:\x81.|\x82..)(?:\xa0\x03\x02\x01|\x02)|\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02)",
    re.DOTALL,
)
_SEQUENCE, _REJECTED = 0x30, 0xA0  # tags of the two lists of purposes in a TRUSTED CERTIFICATE
_FOR_TLS = tuple(map(bytes.fromhex, ("06082b06010505070301", "06082b06010505070302", "0604551d2500")))


class WrongForm(ValueError):
    """The input cannot be used. Neither text quotes it."""

    def __init__(self, cause: str, remedy: str = _ANY_FORM) -> None:
        super().__init__(f"{cause}; {remedy}")
        self.cause, self.remedy = cause, remedy


class Section(NamedTuple):
    """The part of an input that belongs to one trust domain."""

    domain: str = ""  # in lower case; empty if the input does not say
    certificates: tuple[str, ...] = ()  # PEM
    document: Mapping[str, Any] | None = None  # a JWK set or a bundle of SPIRE's API, in place of the certificates


def decode(raw: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, without the byte order mark and with line feeds. Invalid bytes become U+FFFD."""
    unmarked = "utf-16-be" if raw[:1] == b"\0" else "utf-16-le" if raw[1:2] == b"\0" else "utf-8"
    encoding = next((name for marks, name in _MARKS if raw.startswith(marks)), unmarked)
    text = raw.decode(encoding, "replace")
    if b"\0" in raw and _WIDE.search(raw):  # files of several encodings may be joined; PEM is ASCII in each of them
        narrow = re.sub(rb"\xff\xfe|\xfe\xff", b"\n", raw).replace(b"\0", b"").decode("utf-8", "replace")
        text = max(text, narrow, key=lambda each: len(_PEM_LINE.findall(each)))
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def text_of(raw: bytes) -> str:
    """Return the text of a file or an answer, with DER as PEM; WrongForm for an archive or a keystore."""
    return binary_as_pem(raw) or decode(raw)


def binary_as_pem(raw: bytes) -> str | None:
    """Return DER as PEM, with any text between its parts, and None for mere text; WrongForm for an archive or a keystore."""
    label = _label(raw)
    for kind, remedy in [_PKCS12] if label == "PKCS12" else (each for at, each in _CONTAINERS if raw.startswith(at)):
        raise WrongForm(f"it is {kind}", remedy)
    if label is None and raw.startswith((b"\x30\x81", b"\x30\x82")):
        command = "openssl x509 -inform DER -in FILE (pkey for a key, req for a CSR)"
        remedy = f"convert it with: {command}. If that fails, it is damaged"
        raise WrongForm("it is binary, such as DER or PKCS#12, not PEM", remedy)
    if label is None and not (_INNER_DER.search(raw) and _leading_text(raw)):
        return None
    found = ""
    for _ in range(_JOINED_MAX):  # Go joins certificates in DER
        if leading := _leading_text(raw):
            text, rest = leading
        else:
            _, _, rest = _first(raw)
            text = _block(_label(raw) or "CERTIFICATE", raw[: len(raw) - len(rest)])
        found += text
        if not (raw := rest).strip():  # a shell may add a line end
            return found
    raise WrongForm(f"it has more than {_JOINED_MAX} parts in DER")


def _leading_text(raw: bytes) -> tuple[str, bytes] | None:
    """Return the text before the next DER, and the rest; None for DER, also if it is damaged."""
    if _label(raw) or raw.startswith((b"\x30\x81", b"\x30\x82")):
        return None
    end = found.start() if (found := _INNER_DER.search(raw)) else len(raw)
    text = decode(raw[:end])
    return (f"{text}\n", raw[end:]) if end and "\0" not in text and (found or _BASE64_LINE.search(text)) else None


def _label(der: bytes) -> str | None:
    starts = ((start.replace(b"~", b"\x30" + _LENGTH), label) for start, label in _STARTS if der[:1] == b"\x30")
    return next((label for start, label in starts if re.match(start, der, re.DOTALL)), None)


def _first(der: bytes) -> tuple[int, bytes, bytes]:
    """Return tag and content of the first element, and what follows. One without a length, as in BER, takes the rest."""
    size, at = int.from_bytes(der[1:2]), 2
    if size >= 0x80:  # noqa: PLR2004 - the long form
        at += size - 0x80
        size = int.from_bytes(der[2:at]) or len(der)
    return int.from_bytes(der[:1]), der[at : at + size], der[at + size :]


def _block(label: str, der: bytes) -> str:
    return pem.Block(label, base64.b64encode(der).decode()).pem


def unwrapped(text: str) -> str:
    """Replace bare base64 by what it stands for, as in a secret of Kubernetes or a block without its marks."""
    whole = _decoded(text)
    return pem.outside_blocks(whole, lambda part: _BARE.sub(_decoded_lines, part))


def _decoded_lines(found: re.Match[str]) -> str:
    """Beside other text, base64 that stands for nothing complete is a comment."""
    with suppress(ValueError):
        is_decoded = _BASE64_LINE.search(found[0]) and (inner := _decoded(found[0])) != found[0]
        if is_decoded and not any(map(_is_cut_off, pem.blocks(inner)[:1])):
            return f"\n{inner}\n"
    return found[0]


def _is_cut_off(block: pem.Block) -> bool:
    der = base64.b64decode(block.body)
    return not block.is_whole or (der.startswith(b"\x30\x82") and len(der[4:]) < int.from_bytes(der[2:4]))


def _decoded(text: str) -> str:
    joined = "".join(text.split()).strip("\"'\ufeff")
    if not joined or _BASE64.sub("", joined):
        return text
    try:
        raw = b"".join(base64.b64decode(f"{each}==") for each in _BASE64.findall(joined))
    except ValueError:
        return text
    inner = text_of(raw)
    return inner if "-----BEGIN " in inner or _OBJECT.match(inner) else text


def certificates(text: str) -> list[str]:
    """Return the different certificates of a text as PEM, in their order; WrongForm if there is none."""
    return certificates_of(sections(text))


def certificates_of(parts: Iterable[Section]) -> list[str]:
    """Like ``certificates``, for some sections."""
    found = [each for section in parts for each in section.certificates or _roots_of(section.document or {})]
    if not found:
        raise WrongForm("it is a bundle without certificates", "ask its owner for one that has the roots")
    return [*dict.fromkeys(found)]


def as_pem(text: str) -> str:
    """Return a text of which every release reads the same certificates: the text itself, if it is plain PEM; WrongForm."""
    found = certificates(text)
    with suppress(ValueError):
        if pem.certificates(text) == found:
            return text
    return "".join(found)


def sections(text: str) -> list[Section]:
    """Split a text by the trust domains that it names; WrongForm if it has neither certificates nor a bundle."""
    first, *titled = _TITLE.split(_plain(text))
    found = _sections("", first) if not titled or pem.blocks(first) or _OBJECT.search(first) else []
    for title, part in zip(titled[::2], titled[1::2], strict=True):
        found += _sections(_domain(title), part) if part.strip() else [Section(_domain(title))]
    return found


def ignored(text: str) -> str | None:
    """Return which certificates of a readable text are passed over, and why."""
    with suppress(WrongForm):
        plain = _plain(text)
        return pem.ignored_in_chain(plain) or _undecoded(plain)
    return None


def _undecoded(plain: str) -> str | None:
    """Name bare base64 that begins like a certificate, but that ``unwrapped`` has taken for a comment."""
    if pem.outside_blocks(plain, lambda part: _BARE_START.sub(_unless_certificate, part)) == plain:
        return None
    return "a certificate is ignored because its base64 is cut off or damaged"


def _unless_certificate(start: re.Match[str]) -> str:
    raw = base64.b64decode(start[1])
    return "" if _label(raw) in {"CERTIFICATE", "PKCS7"} or raw.startswith(_CHAIN_MARKS) else start[0]


def _plain(text: str) -> str:
    return unwrapped(_ESCAPE.sub("", text).replace("\r\n", "\n").replace("\r", "\n"))


def _domain(name: object) -> str:
    return str(name).lower().removeprefix("spiffe://").rstrip("/")


def _sections(domain: str, text: str) -> list[Section]:
    has_blocks, start = bool(pem.blocks(text)), _OBJECT.search(text)
    if start is None or (has_blocks and not re.search(r'"(?:keys|x509_authorities)"\s*:', text)):
        return [Section(domain, tuple(_of_blocks(text)))]
    document, around = document_in(text)
    if pem.blocks(around):
        raise WrongForm("it has both JSON and PEM", "give only one of them")
    if isinstance(by_name := document.get("trust_domains"), dict):  # a SPIFFE bundle map
        return [_of_document(_domain(name), each) for name, each in by_name.items()]
    listed = document.get("bundles")  # of `spire-server bundle list -output json`
    return [_of_document(domain, each) for each in (listed if isinstance(listed, list) else [document])]


def document_in(text: str, *, max_values: int = _VALUES_MAX) -> tuple[dict[str, Any], str]:
    """Return the JSON object in a text, and the lines around it, such as a notice of kubectl; WrongForm."""
    if (start := _OBJECT.search(text)) is None:
        found = refusal(text, "JSON")
        raise WrongForm("it is no JSON object") if found.cause == pem.NO_PEM else found
    try:
        _, end = json.JSONDecoder(parse_int=str).raw_decode(text, start.end())
        document = untrusted_json.decode(text[start.end() : end], max_values=max_values)
    except json.JSONDecodeError as exc:
        raise WrongForm(f"it is JSON that is damaged or cut off in line {exc.lineno}", "get it again") from None
    except ValueError, RecursionError:
        raise WrongForm(
            "it is JSON that is too large, repeats a key, or has an invalid number", "get it again"
        ) from None
    if _OBJECT.search(text[end:]) or not isinstance(document, dict):
        raise WrongForm("it has several JSON documents", "give only one of them")
    return document, text[: start.end()] + text[end:]


def _of_document(domain: str, document: object) -> Section:
    if isinstance(document, dict) and document.keys() & {"keys", "x509_authorities", "jwt_authorities"}:
        return Section(_domain(document.get("trust_domain") or domain), document=document)
    if isinstance(document, dict) and "jwks_uri" in document:
        raise WrongForm("it is the discovery document of an OIDC issuer", _AS_SPIFFE)
    raise WrongForm('it is JSON without "keys"', _AS_SPIFFE)


def _roots_of(document: Mapping[str, Any]) -> Iterator[str]:
    if problem := without_use(document):
        raise problem
    return (_block("CERTIFICATE", each) for each in roots_of(document))


def entries(document: Mapping[str, Any], member: str = "keys") -> list[dict[str, Any]]:
    """Return a list of objects in a bundle; WrongForm. Go writes null for an empty one."""
    found = document.get(member)
    if found is not None and not (isinstance(found, list) and all(isinstance(each, dict) for each in found)):
        raise WrongForm(f'its "{member}" is not a list of objects', _AS_SPIFFE)
    return found or []


def without_use(document: Mapping[str, Any]) -> WrongForm | None:
    """Return the refusal of an ordinary JWK set. Only `use` tells a root from a key for JWT-SVIDs, or from any other key."""
    found = entries(document)
    if not found or any(each.get("use") not in (None, "", "sig", "enc") for each in found):
        return None
    cause = f'it is a plain JWK set: none of its {len(found)} entries has "use" with x509-svid or jwt-svid'
    return WrongForm(cause, f"{_AS_SPIFFE}; in a publisher of SPIRE, set the format spiffe")


def roots_of(document: Mapping[str, Any]) -> list[bytes]:
    """Return the roots (DER) of a bundle in JSON; WrongForm. Further certificates in `x5c` must be ignored."""
    chains = [each["x5c"] for each in entries(document) if each.get("use") == "x509-svid" and each.get("x5c")]
    chains += [[each.get("asn1")] for each in entries(document, "x509_authorities")]
    try:
        return [base64.b64decode(each[0] if isinstance(each, list) else "?", validate=True) for each in chains]
    except ValueError, TypeError:
        raise WrongForm("it has a root whose x5c is not a list of certificates in base64", _AS_SPIFFE) from None


def _of_blocks(text: str) -> list[str]:
    if not (pem.has_certificate_blocks(text) or pem.ignored_in_chain(text)):
        raise refusal(text, "certificate")
    try:
        blocks = pem.certificate_blocks(text)
    except ValueError as exc:
        raise WrongForm(str(exc), "copy each certificate with its BEGIN and END on lines of their own") from None
    if found := [each for block in blocks for each in _unpacked(block)]:
        return found
    raise WrongForm("its trust settings allow no certificate for TLS", "to drop them, run: openssl x509 -in FILE")


def _unpacked(block: pem.Block) -> list[str]:
    """Go by the content, whatever the label: Microsoft's CA writes CERTIFICATE above PKCS#7."""
    try:
        der = base64.b64decode(block.body, validate=True)
    except ValueError:
        der = b""  # the parser of the caller reports the damage
    if _label(der) == "PKCS7":
        return _of_pkcs7(der)
    if block.label != pem.TRUSTED_LABEL or not der:
        return [pem.Block("CERTIFICATE", block.body).pem]
    _, _, settings = _first(der)
    return [_block("CERTIFICATE", der[: len(der) - len(settings)])] if _allows_tls(settings) else []


def _allows_tls(settings: bytes) -> bool:
    """Read the purposes that OpenSSL appends. A system's bundle also lists the CAs that it distrusts in this form."""
    _, rest, _ = _first(settings)
    for _ in (_SEQUENCE, _REJECTED):  # each list is optional, and they come first
        tag, purposes, rest = _first(rest)
        if tag in (_SEQUENCE, _REJECTED) and any(each in purposes for each in _FOR_TLS) == (tag == _REJECTED):
            return False
    return True


def _of_pkcs7(der: bytes) -> list[str]:
    """Return each certificate before its issuer, as TLS needs them. PKCS#7 has no order."""
    from cryptography import exceptions, x509  # noqa: PLC0415 - loads slowly
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs7  # noqa: PLC0415

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about BER, which is usual in PKCS#7
        try:
            found = pkcs7.load_der_pkcs7_certificates(der)
        except ValueError, exceptions.UnsupportedAlgorithm, x509.InvalidVersion:
            raise WrongForm("it is PKCS#7 that is damaged, or has no certificate", "get it again") from None
        with suppress(ValueError, TypeError, KeyError):  # the parser of the caller reports an unreadable name
            issuers = {each.subject: each.issuer for each in found if each.subject != each.issuer}
            found.sort(key=lambda each: -_depth(each.subject, issuers))
    return [each.public_bytes(Encoding.PEM).decode() for each in found]


def _depth(name: object, issuers: Mapping[Any, object]) -> int:
    seen = set[object]()
    while name in issuers and name not in seen:
        seen.add(name)
        name = issuers[name]
    return len(seen)


def is_page(text: str) -> bool:
    """Return whether a text is HTML or XML."""
    return bool(_PAGE.match(text))


def refusal(text: str, wanted: str) -> WrongForm:
    """Say what a text without a ``wanted``, such as "certificate", appears to be."""
    if not text.strip():
        return WrongForm("it is empty", "check the command that wrote it")
    if is_page(text):
        remedy = "use the address of the file itself, which must need no sign-in"
        return WrongForm("it is a web page (HTML or XML), such as a sign-in or an error", remedy)
    for block in pem.blocks(text):
        for end, kind, remedy in _OTHER_BLOCKS:
            if block.label.endswith(end):
                return WrongForm(f"there is no {wanted}, but a PEM block {block.label}", f"that is {kind}: {remedy}")
    if blocks := pem.blocks(text):
        return WrongForm(f"there is no {wanted}, but a PEM block {blocks[0].label}")
    if "caserver-partner-" in text:
        return WrongForm("it is a partner string", "give it to `caserver partners add` as @FILE, without -profile")
    return WrongForm(pem.NO_PEM, pem.TEXT_NOT_PATH if pem.is_path(text) else _ANY_FORM)
