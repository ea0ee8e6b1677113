"""Frames between servers: JSON, encoded and decoded by msgspec from the declarations in ``server.operations``.

A frame can hold a caller's token in clear text. It travels only inside mutual TLS, and no error message quotes it.
A ``Note`` travels as its sentence, and from ``CODES_LEVEL`` on as an object with its code and values.
"""

from __future__ import annotations

from functools import cache, reduce
from operator import or_
from typing import Any, Literal

import msgspec

from caserver.common.former_sentences.notes import derived
from caserver.common.notes import Note, NoteValue
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, ErrorCode, InvalidRequest
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import LeavesSigned, Plan
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.operations.table import OPERATIONS
from caserver.server.state.stored.level_numbers import CODES_LEVEL, FIRST_LEVEL

VERSION = 6  # for all levels; servers with different ones refuse each other
_UNREADABLE = "a frame between servers does not fit"  # every release begins this refusal with the same words


class _SentNote(msgspec.Struct, forbid_unknown_fields=True, rename="pascal"):
    text: str
    code: str  # a later release may add codes without a new level
    values: dict[str, NoteValue]


def _decoder(**members: object) -> msgspec.json.Decoder[Any]:
    frame = msgspec.defstruct("Frame", [("version", Literal[VERSION]), *members.items()], forbid_unknown_fields=True)
    return msgspec.json.Decoder(frame, dec_hook=_decode_custom)


def _encode_with_code(value: object) -> _SentNote | str:
    if isinstance(value, Note):
        return _SentNote(str(value), value.code, dict(value.values))
    return _encode_as_text(value)


def _encode_as_text(value: object) -> str:
    if isinstance(value, Note):
        return str(value)
    if not isinstance(value, Secret):
        raise NotImplementedError(type(value).__name__)
    # A header may hold bytes that are not UTF-8. No valid token does, so they may be replaced.
    return value.reveal().encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def _decode_note(value: object) -> Note:
    if isinstance(value, str):
        return derived(value)
    sent = msgspec.convert(value, _SentNote)
    return Note.received(sent.text, {"Code": sent.code, "Values": sent.values})


def _decode_custom(kind: type, value: object) -> Note | Secret:
    if kind is Note:
        return _decode_note(value)
    if not isinstance(value, str):
        raise TypeError("expected a string")
    return Secret(value)


# The decoders are built when the first frame arrives: a single server never needs them.
@cache
def _requests() -> msgspec.json.Decoder[Any]:
    return _decoder(caller=Caller, request=reduce(or_, OPERATIONS))


@cache
def _answers() -> msgspec.json.Decoder[Any]:
    return _decoder(answer=reduce(or_, {row.answer for row in OPERATIONS.values()}, Failure))


_encoder = msgspec.json.Encoder(enc_hook=_encode_as_text)
_encoder_with_codes = msgspec.json.Encoder(enc_hook=_encode_with_code)


def encode_request(caller: Caller, request: Request[Any]) -> bytes:
    """Return the frame of a request; InvalidRequest if a text in it is not UTF-8."""
    try:
        return _encoder.encode({"version": VERSION, "caller": caller, "request": request})
    except UnicodeEncodeError:
        raise InvalidRequest("the request holds bytes that are not UTF-8; send UTF-8") from None


def decode_request(frame: bytes) -> tuple[Caller, Request[Any]]:
    """Return the caller and the request; InvalidRequest if the frame does not fit this version exactly."""
    decoded = _decode(_requests(), frame)
    return decoded.caller, decoded.request


def encode_answer(answer: Answer | CaserverError, level: int = FIRST_LEVEL) -> bytes:
    """Return the frame of an answer or an error, as every server of a cluster at ``level`` can read it."""
    if isinstance(answer, CaserverError):
        answer = Failure.of(answer)
    if level < CODES_LEVEL:
        return _encoder.encode({"version": VERSION, "answer": _without_codes(answer)})
    return _encoder_with_codes.encode({"version": VERSION, "answer": answer})


def _without_codes(answer: Answer) -> Answer:
    if isinstance(answer, Failure):
        return answer.without_code()
    if isinstance(answer, Plan):
        return msgspec.structs.replace(answer, fault_code=msgspec.UNSET)
    if isinstance(answer, LeavesSigned):
        results = (result.without_code() if isinstance(result, Failure) else result for result in answer.results)
        return msgspec.structs.replace(answer, results=tuple(results))
    return answer


def decode_answer(frame: bytes) -> Answer:
    """Return the answer, or raise the error that the frame holds; InvalidRequest as in ``decode_request``."""
    answer: Answer = _decode(_answers(), frame).answer
    if isinstance(answer, Failure):
        raise answer.error
    return answer


def _decode(decoder: msgspec.json.Decoder[Any], frame: bytes) -> Any:
    try:
        return decoder.decode(frame)
    except (msgspec.DecodeError, RecursionError) as exc:
        # Only the place, such as `$.request.type`: the rest of the message may quote the frame.
        _, _, place = str(exc).rpartition(" - at ")
        raise InvalidRequest(
            f"{_UNREADABLE} version {VERSION} at {place if place[:2] == '`$' else 'its start'}; "
            "run the same release of caserver on every server"
        ).with_code(ErrorCode.UNREADABLE_FRAME) from None
