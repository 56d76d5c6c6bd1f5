"""A secret is read as its editor shows it."""

import io

import pytest

from kvd.base.secret_text import decode_secret, read_secret_line
from tests.support.saved_text import saved_forms

# In UTF-16, one byte of U+4E0A is that of a line feed.
SECRET = "my pässword \u4e0a'"


@pytest.mark.parametrize("saved", saved_forms(SECRET))
def test_file_and_stream_give_the_same_secret(saved):
    assert decode_secret(saved) == SECRET
    assert read_secret_line(io.BytesIO(saved)) == SECRET


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_reading_a_line_leaves_the_next_in_the_stream(encoding):
    stream = io.BytesIO("one\r\n\r\ntwo\r\n".encode(encoding))
    assert read_secret_line(stream) == "one"
    assert stream.read() == "\r\ntwo\r\n".encode(encoding).removeprefix(
        "".encode(encoding)
    )


def test_line_keeps_bytes_that_are_not_utf_8():
    line = read_secret_line(io.BytesIO(b"caf\xe9\n"))
    assert line.encode("utf-8", "surrogateescape") == b"caf\xe9"


def test_truncated_utf_16_line_is_no_error():
    assert read_secret_line(io.BytesIO(b"\xff\xfea\0b")) == "a\ufffd"


def test_overlong_line_is_rejected_without_reading_the_rest():
    stream = io.BytesIO(bytes(1 << 20))
    with pytest.raises(ValueError, match="longer than 4096 bytes"):
        read_secret_line(stream)
    assert stream.tell() == 4096
