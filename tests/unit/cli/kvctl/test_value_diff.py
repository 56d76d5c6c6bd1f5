"""The differences between two versions of a value."""

import random
import re

import pytest

from kvd.cli.kvctl.value_diff import LINES_MAX, diff_lines

NO_NEWLINE = "\\ No newline at end of value"


def numbered(count, prefix=b""):
    return b"".join(b"%s%d\n" % (prefix, number) for number in range(count))


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"1", b"1", []),
        (b"\xff", b"\xff", []),
        (b"1", b"2", ["@@ -1 +1 @@", "-1", "+2"]),
        (None, b"a\nb\n", ["@@ -0,0 +1,2 @@", "+a", "+b"]),
        (b"a", None, ["@@ -1 +0,0 @@", "-a"]),
        (b"1", b"1\n", ["@@ -1 +1 @@", "-1", NO_NEWLINE, "+1"]),
        (b"1\n", b"1", ["@@ -1 +1 @@", "-1", "+1", NO_NEWLINE]),
        (b"1\n", b"1\r\n", ["@@ -1 +1 @@", "-1", "+1\\r"]),
        (b"1", b"\xef\xbb\xbf1", ["@@ -1 +1 @@", "-1", "+\\ufeff1"]),
        (b"\xff", b"ab", ["binary value: 1 bytes before, 2 bytes after"]),
    ],
)
def test_diff_shows_every_change(old, new, expected):
    assert list(diff_lines(old, new)) == expected


def test_diff_escapes_controls_but_keeps_tabs_and_accents():
    value = "\té\x1b[2J\r+ /forged\u202e\u2028\x9b".encode()
    assert list(diff_lines(None, value))[1:] == [
        "+\té\\x1b[2J\\r+ /forged\\u202e\\u2028\\x9b"
    ]


def test_small_change_in_a_huge_value_is_shown_with_its_line_number():
    old = numbered(50_000)
    assert list(diff_lines(old, old.replace(b"\n30000\n", b"\nx\n"))) == [
        "@@ -29998,7 +29998,7 @@",
        *(" 29997", " 29998", " 29999", "-30000", "+x", " 30001", " 30002", " 30003"),
    ]


def test_change_over_too_many_lines_shows_only_the_sizes():
    old, new = numbered(LINES_MAX // 2), numbered(LINES_MAX // 2, b"x")
    assert len(list(diff_lines(old, new))) == 1 + LINES_MAX
    assert list(diff_lines(old, new + b"y")) == [
        "too many lines to compare: 3890 bytes before, 4891 bytes after"
    ]


def test_hunks_turn_the_old_value_into_the_new_one():
    draw = random.Random(1)
    for _ in range(300):
        head, tail, *middles = (
            draw.choices("abc", k=draw.randrange(9)) for _ in "1234"
        )
        old, new = (head + middle + tail for middle in middles)
        values = ("".join(f"{line}\n" for line in it).encode() for it in (old, new))
        patched, position = [], 0
        for line in diff_lines(*values):
            if found := re.match(r"@@ -(\d+)(,0)?", line):
                start = int(found[1]) - (not found[2])
                patched += old[position:start]
                position = start
                continue
            if line[0] != "+":
                assert old[position] == line[1:]
                position += 1
            if line[0] != "-":
                patched.append(line[1:])
        assert patched + old[position:] == new
