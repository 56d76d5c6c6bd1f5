"""Tests that kvd's frame layer and the h2 library accept the same random frames."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.net.http2 import frames
from kvd.net.http2.frames import PREFACE, frame
from tests.support.sizes import random_runs
from tests.unit.net.http2.reference_checks import FrameLayerChecker, H2Checker
from tests.unit.net.http2.wire import REQUEST, block

pytestmark = pytest.mark.source_only("subclasses a compiled class")

WRONG_FIELDS = [
    [("connection", "close")],
    [("te", "gzip")],
    [("A", "b")],
    [("a", " b")],
    [("a", "b\n")],
    [(":path", "/")],
    [(":unknown", "x")],
    [("content-length", "x")],
]
FIELDS = st.one_of(
    st.just(REQUEST),
    st.just([*REQUEST, ("te", "trailers"), ("a", "b")]),
    st.sampled_from(WRONG_FIELDS).map(lambda wrong: REQUEST + wrong),
    st.sampled_from([REQUEST[1:], REQUEST[:1] + REQUEST[2:], [("a", "b")]]),
)
FLAGS = st.sampled_from([0, frames.END_STREAM, frames.END_HEADERS, 5, 5])
ID = st.sampled_from([0, 1, 3, 5, 7])


@st.composite
def padded(draw, content, flags):
    """Optionally pad the payload, sometimes with an invalid padding length."""
    if not draw(st.booleans()):
        return flags, content
    size = draw(st.sampled_from([0, 3, 200]))
    padding = bytes(size if size < 200 else 0)
    return flags | frames.PADDED, bytes((size,)) + content + padding


@st.composite
def heads(draw):
    flags, content = draw(padded(block(draw(FIELDS)), draw(FLAGS)))
    return frame(frames.HEADERS, flags, draw(st.sampled_from([1, 3, 5, 7, 9])), content)


@st.composite
def data(draw):
    body = draw(st.sampled_from([b"", b"abc", b"x" * 10_000, b"x" * 16_384]))
    flags, content = draw(padded(body, draw(FLAGS) & frames.END_STREAM))
    return frame(frames.DATA, flags, draw(ID), content)


def others(kind, contents, ids=ID):
    return st.builds(frame, st.just(kind), FLAGS, ids, st.sampled_from(contents))


FRAMES = st.one_of(
    heads(),
    heads(),
    data(),
    data(),
    others(frames.CONTINUATION, [block(REQUEST), b""]),
    others(frames.WINDOW_UPDATE, [(5).to_bytes(4), (2**31 - 1).to_bytes(4), b"abc"]),
    others(frames.PING, [bytes(8), bytes(8), bytes(7)], st.sampled_from([0, 0, 1])),
    others(frames.PRIORITY, [bytes(5), b"\0\0\0\1\1", bytes(4)]),
    others(frames.PUSH_PROMISE, [bytes(4)]),
    others(
        frames.SETTINGS,
        [
            b"",
            *(
                frames.SETTING.pack(*setting)
                for setting in (
                    (2, 0),
                    (2, 2),
                    (3, 5),
                    (4, 5),
                    (4, 1 << 31),
                    (5, 5),
                    (99, 5),
                )
            ),
            b"abc",
        ],
        st.sampled_from([0, 0, 0, 1]),
    ),
    others(0x20, [b"", b"abc"]),  # an unknown frame type
)
RESETS = others(frames.RST_STREAM, [bytes(4), bytes(3)], st.just(0))


@settings(max_examples=random_runs(60))
@given(st.lists(FRAMES | RESETS, max_size=12), st.lists(st.booleans(), max_size=12))
def test_frame_layer_accepts_the_same_frames_as_h2(sent, answers):
    ours, theirs = FrameLayerChecker(), H2Checker()
    begin = PREFACE + frames.settings({})
    assert ours.check(begin) == theirs.check(begin) == "fine"
    given_up: set[int] = set()
    for number, item in enumerate(sent):
        output, expected = ours.check(item), theirs.check(item)
        stream_id = int.from_bytes(item[5:9])
        if stream_id in given_up:
            return  # after a reset, kvd ignores frames while h2 resets again
        assert (output == "fine") == (expected == "fine"), (output, expected)
        if "fault" in {output, expected}:
            # The RFC allows treating a stream error as a connection error.
            return
        if output == "reset":
            given_up.add(stream_id)
        if answers[number : number + 1] == [True]:
            for stream in list(ours.listener.ended):
                if stream in ours.layer.streams:
                    ours.send_response(stream)
                    theirs.send_response(stream)
