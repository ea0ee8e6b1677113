"""Find the blocks in PEM text as people save it, and return them in the one form that every library reads.

Text between blocks is ignored, such as comments and Bag Attributes. So are blocks of other kinds, which lets a key and its
certificates share a file. Errors are ValueErrors that never quote the text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from itertools import pairwise

from caserver.common.text.quoting import first_few

CERTIFICATE_LABELS = ("CERTIFICATE", "X509 CERTIFICATE")
PKCS7_LABELS = ("PKCS7", "CMS", "PKCS #7 SIGNED DATA")
TRUSTED_LABEL = "TRUSTED CERTIFICATE"
_CHAIN_LABELS = (*CERTIFICATE_LABELS, TRUSTED_LABEL, *PKCS7_LABELS)
REQUEST_LABELS = ("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST")
KEY_LABELS = ("PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY", "ENCRYPTED PRIVATE KEY")
NO_PEM = "no PEM-encoded data found"  # Consul's text
TEXT_NOT_PATH = "the value looks like a path, but must be the text of that file"
_PATH = re.compile(r"(?:@|file:|~|\.{0,2})/[^\n+=]{1,1000}|[^\n]{1,1000}\.(?:pem|key|crt|cer|cert|pub)")

# A block in a comment is disabled; base64 may begin with //. For OpenSSL and Go, any text before BEGIN disables a certificate.
_COMMENT = re.compile(r"^[ \t]*+(?:#|;|//[ -]).*", re.MULTILINE)
_DISABLED = re.compile(r"""^(?![ \t\ufeff"']*+-----[BE]).*-----BEGIN [^-\n]*+-----[ \t\r]*+$""", re.MULTILINE)
_TABLE_KEY = re.compile(r"^[ \t]*+(?:certificate|issuing_ca|ca_chain)[ \t]++\[?(?=-----BEGIN )", re.MULTILINE)
_MARK = re.compile(r"-----(BEGIN|END) ([A-Z0-9 #.]{1,40})-----")
# Also a mark with damaged dashes, or one that somebody has reworded to disable its block.
_SIDE = re.compile(r"((?:BEGIN|END)[ \xa0][A-Z0-9 \xa0#.]{1,40}+-{0,5}|-----[A-Za-z][^-\n]{0,60}+-----)")
_WITHOUT_DASHES = re.compile(r"(?<!-----)BEGIN CERTIFICATE[^\w\s]*+\s++MI")  # as a word processor leaves it
_CUT_MARK = re.compile(r"-----B[A-Z ]*-{0,4}")
_LINE = 64
_SPELLINGS = (("\\r", "\n"), ("\\n", "\n"), ("\r", "\n"), ("\xa0", " "))  # left by JSON, variables and web pages


@dataclass(frozen=True, slots=True)
class Block:
    """One PEM block. The body may be a key, so it is not shown. It is no tuple, because the log shows the items of tuples."""

    label: str
    body: str = field(repr=False)  # base64, after the headers of an encrypted key
    is_whole: bool = True  # with its END line

    @property
    def pem(self) -> str:
        """The block with lines of 64 characters and a final newline."""
        lines = [self.body[start : start + _LINE] for start in range(0, len(self.body), _LINE)]
        return "\n".join([f"-----BEGIN {self.label}-----", *lines, f"-----END {self.label}-----", ""])


def blocks(text: str) -> list[Block]:
    """Return the different blocks of a text in their order."""
    for odd, plain in _SPELLINGS:
        text = text.replace(odd, plain)
    _, *parts = _MARK.split(_COMMENT.sub("", text))
    found = (
        Block(parts[at + 1], "".join(parts[at + 2].split()), is_whole=parts[at + 3 : at + 5] == ["END", parts[at + 1]])
        for at in range(0, len(parts), 3)
        if parts[at] == "BEGIN"
    )
    return list(dict.fromkeys(found))


def outside_blocks(text: str, change: Callable[[str], str]) -> str:
    """Apply ``change`` to the text between blocks. A block that is disabled, or lacks one of its marks, stays as it is."""
    parts = _SIDE.split(text)
    ends = [True, *(each.lstrip("-").upper().startswith("END") for each in parts[1::2]), False]
    for number, (follows_end, precedes_end) in enumerate(pairwise(ends)):
        if follows_end and not precedes_end:
            parts[2 * number] = change(parts[2 * number])
    return "".join(parts)


def meaning(text: str) -> str:
    """Return a text that is equal for two spellings of the same key or certificates."""
    found = (each.pem for each in blocks(text) if each.is_whole and each.label != "EC PARAMETERS")
    return "".join(found) or " ".join(text.split())


def has_certificate(text: str) -> bool:
    """Return whether a text has a certificate, or the beginning of one."""
    return any(each.label in CERTIFICATE_LABELS for each in _enabled(text))


def certificates(text: str) -> list[str]:
    """Return the certificates of a text in their order; ValueError if there is none, or if one is cut off."""
    return [Block("CERTIFICATE", each.body).pem for each in _certificates(text, CERTIFICATE_LABELS)]


def certificate_blocks(text: str) -> list[Block]:
    """Return the blocks of a chain. Unlike ``certificates``, also read PKCS#7, and the table that Vault prints."""
    return _certificates(_TABLE_KEY.sub("", text), _CHAIN_LABELS)


def has_certificate_blocks(text: str) -> bool:
    """Return whether ``certificate_blocks`` finds a block, or the beginning of one."""
    return any(each.label in _CHAIN_LABELS for each in _enabled(_TABLE_KEY.sub("", text)))


def ignored_in_chain(text: str) -> str | None:
    """Return which certificates ``certificate_blocks`` ignores, and why."""
    return _ignored(_TABLE_KEY.sub("", text))


def _certificates(text: str, labels: Container[str]) -> list[Block]:
    found = _enabled(text)
    if not any(each.label in labels for each in found) and (ignored := _ignored(text)):
        raise ValueError(ignored)
    return _of_kind(found, labels, "certificate")


def _ignored(text: str) -> str | None:
    marks = tuple(f"-----BEGIN {label}-----" for label in _CHAIN_LABELS)
    lines = enumerate(text.split("\n"), 1)
    found = [str(number) for number, line in lines if line.rstrip().endswith(marks) and _DISABLED.match(line)]
    if found:
        return f"a certificate is ignored because text stands before its BEGIN, in line {first_few(found)}"
    text = _COMMENT.sub("", text)
    sides = "".join(side[0] for side, label in _MARK.findall(text) if label in _CHAIN_LABELS)
    is_damaged = "E" in sides.replace("BE", "") or _WITHOUT_DASHES.search(text)
    if is_damaged or _CUT_MARK.fullmatch(text.rstrip().rpartition("\n")[2]):
        return "a certificate is ignored because its BEGIN line is damaged or missing"
    return None


class EncryptedKey(ValueError):
    """A private key needs a password."""


def private_key(text: str) -> str:
    """Return the only private key of a text; ValueError if there is none, if there are several, or if it is encrypted."""
    block = only(text, KEY_LABELS, "private key")
    if block.label.startswith("ENCRYPTED") or "Proc-Type:" in block.body:
        raise EncryptedKey("the key is encrypted")
    return block.pem


def without_keys(text: str) -> str:
    """Return only the certificates and public keys of a text that mentions a private key; any other text as it is."""
    if "PRIVATE KEY" not in text:
        return text
    labels = (*CERTIFICATE_LABELS, "PUBLIC KEY", "RSA PUBLIC KEY")
    found = "".join(each.pem for each in _enabled(text) if each.is_whole and each.label in labels)
    return found or "\n"  # an empty text would mean that the setting was not given


def only(text: str, labels: Container[str], kind: str) -> Block:
    """Return the only block with one of these labels; ValueError if there is none, or if there are several."""
    given = blocks(text)
    first, *others = _of_kind([each for each in given if each.is_whole and each.label in labels] or given, labels, kind)
    if others:
        raise ValueError(f"there are {1 + len(others)} {kind}s instead of one")
    return first


def is_path(text: str) -> bool:
    """Return whether a value that should be PEM looks like the path of a file."""
    return bool(_PATH.fullmatch(text.strip()))


def path_hint(text: str) -> str:
    """Return the end of a message for a setting of the CA that has a path instead of PEM; otherwise an empty text."""
    how = "paste it between the lines <<EOF and EOF, or write @ before the path for `caserver config set`"
    return f"; {TEXT_NOT_PATH}: {how}" if is_path(text) else ""


def _enabled(text: str) -> list[Block]:
    return blocks(_DISABLED.sub("-----END DISABLED-----", text))  # the mark keeps an earlier block from running on


def _of_kind(given: list[Block], labels: Container[str], kind: str) -> list[Block]:
    found = [each for each in given if each.label in labels]
    if not found:
        raise ValueError(f"there is no {kind}, but a PEM block {given[0].label}" if given else NO_PEM)
    if not all(each.is_whole for each in found):
        raise ValueError(f"a {kind} is cut off before its END line")
    return found
