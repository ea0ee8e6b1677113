"""Frames survive any cutting of the stream."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.server.raft.links.frames import FRAME_BYTES_MAX, Frames, Malformed, frame


class Wire(asyncio.Transport):
    """The part of a transport that ``Frames`` uses."""

    def __init__(self) -> None:
        super().__init__()
        self.reading, self.aborted = True, False

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def abort(self) -> None:
        self.aborted = True


def framed(*payloads: bytes) -> bytes:
    return b"".join(map(frame, payloads))


def connected(*, frame_seconds: float = 600.0) -> tuple[Frames, Wire]:
    frames, wire = Frames(first_limit=64, frame_seconds=frame_seconds), Wire()
    frames.connection_made(wire)
    return frames, wire


def pieces(data: bytes, sizes: list[int]) -> list[bytes]:
    found, at = [], 0
    for size in sizes:
        found.append(data[at : at + size])
        at += size
    return [*found, data[at:]]


@given(st.lists(st.binary(min_size=1, max_size=40), max_size=6), st.lists(st.integers(0, 30), max_size=12))
def test_frames_come_out_as_they_went_in(payloads: list[bytes], sizes: list[int]) -> None:
    async def run() -> None:
        frames, _ = connected()
        taken: list[bytes] = []
        delivery = None
        for piece in pieces(framed(b"hello", *payloads), sizes):
            frames.data_received(piece)
            if delivery is None and frames._first.done():
                assert await frames.first() == b"hello"
                delivery = asyncio.create_task(frames.deliver(taken.append))
                await asyncio.sleep(0)
        frames.connection_lost(None)
        assert delivery is not None
        await delivery
        assert taken == payloads

    asyncio.run(run())


async def test_reading_pauses_after_the_first_frame() -> None:
    frames, wire = connected()
    frames.data_received(framed(b"hello", b"one"))
    assert (await frames.first(), wire.reading) == (b"hello", False)
    seen: list[bytes] = []
    delivery = asyncio.create_task(frames.deliver(seen.append, lambda: seen.append(b"all of them")))
    await asyncio.sleep(0)
    assert wire.reading
    frames.data_received(framed(b"two", b"three"))
    frames.connection_lost(None)
    await delivery
    assert seen == [b"one", b"all of them", b"two", b"three", b"all of them"]


@pytest.mark.parametrize("length", [0, 65, FRAME_BYTES_MAX])
async def test_a_first_frame_with_an_invalid_length_ends_the_connection(length: int) -> None:
    frames, wire = connected()
    frames.data_received(length.to_bytes(4))
    with pytest.raises(Malformed, match="are allowed"):
        await frames.first()
    assert wire.aborted


async def test_a_later_frame_may_be_longer_but_not_too_long() -> None:
    frames, wire = connected()
    frames.data_received(framed(b"hello", bytes(65)) + (FRAME_BYTES_MAX + 1).to_bytes(4))
    await frames.first()
    taken: list[bytes] = []
    with pytest.raises(Malformed, match="are allowed"):
        await frames.deliver(taken.append)
    assert (taken, wire.aborted) == ([bytes(65)], True)


async def test_the_end_of_the_connection_ends_the_waiting() -> None:
    early, _ = connected()
    early.eof_received()
    with pytest.raises(EOFError):
        await early.first()
    reset, _ = connected()
    reset.data_received(framed(b"hello"))
    reset.connection_lost(ConnectionResetError())
    with pytest.raises(ConnectionResetError):
        await reset.deliver(lambda _: None)


async def test_a_slow_frame_ends_the_connection() -> None:
    frames, wire = connected(frame_seconds=0.05)
    frames.data_received(framed(b"hello"))
    delivery = asyncio.create_task(frames.deliver(lambda _: None))
    await asyncio.sleep(0)
    frames.data_received((1 << 20).to_bytes(4))
    while not delivery.done():
        frames.data_received(b"x")
        await asyncio.sleep(0.005)
    with pytest.raises(TimeoutError, match="the rest of a frame"):
        await delivery
    assert wire.aborted


async def test_an_exception_of_the_receiver_ends_the_connection() -> None:
    frames, wire = connected()
    frames.data_received(framed(b"hello", b"x", b"never taken"))
    taken: list[bytes] = []

    def take(payload: bytes) -> None:
        taken.append(payload)
        raise ValueError("a defect")

    with pytest.raises(ValueError, match="a defect") as caught:
        await frames.deliver(take)
    assert (type(caught.value), taken, wire.aborted) == (ValueError, [b"x"], True)


def test_a_payload_that_is_too_long_is_not_framed() -> None:
    with pytest.raises(ValueError, match="does not fit"):
        frame(bytes(FRAME_BYTES_MAX + 1))
