"""Test how messages between processes are read from a stream of bytes."""

import msgspec
import pytest

from relet.work.system.framing import FrameDecoder, frame


class Message(msgspec.Struct):
    n: int


def test_messages_are_decoded_wherever_the_stream_is_split() -> None:
    stream = frame(Message(1)) + frame(Message(2))
    for split in range(len(stream)):
        decoder = FrameDecoder()
        assert [*decoder.feed(stream[:split]), *decoder.feed(stream[split:])] == [b'{"n":1}', b'{"n":2}']


def test_message_decoder_rejects_text_without_a_length_prefix() -> None:
    with pytest.raises(ValueError, match="exceeds the maximum"):
        list(FrameDecoder().feed(b"hello"))
