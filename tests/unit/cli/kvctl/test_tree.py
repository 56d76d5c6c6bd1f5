"""Tests for the output of ``kvctl ls --tree``."""

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.tree import draw_tree
from tests.unit.cli.kvctl.nodes import directory, leaf, root

ASCII, UTF8 = "ANSI_X3.4-1968", "UTF-8"
TREE = root(
    directory("/a", directory("/a/b", leaf("/a/b/c", "1")), leaf("/a/d", "two\nlines")),
    directory("/e"),
    leaf("/f", "x" * 100),
)


def test_ascii_tree_nests_keys_under_their_directories():
    assert list(draw_tree(TREE, ASCII)) == [
        "/",
        "|-- a/",
        "|   |-- b/",
        "|   |   `-- c",
        "|   `-- d",
        "|-- e/",
        "`-- f",
    ]


def test_utf8_tree_uses_box_drawing_characters():
    assert list(draw_tree(TREE, UTF8))[3:5] == ["│   │   └── c", "│   └── d"]


def test_values_are_escaped_and_truncated_to_one_line():
    lines = list(draw_tree(TREE, UTF8, values=True))
    assert lines[3:5] == ["│   │   └── c = 1", "│   └── d = two\\nlines"]
    assert lines[-1] == f"└── f = {'x' * 60}..."


def test_single_key_is_drawn_as_one_line():
    assert list(draw_tree(leaf("/a/b"), ASCII)) == ["/a/b"]
    assert list(draw_tree(leaf("/a/b", ""), ASCII, values=True)) == ["/a/b = "]


def test_control_characters_in_key_names_are_escaped():
    assert (
        list(draw_tree(directory("/", leaf("/\x1b[2Jä")), ASCII))[1] == "`-- \\x1b[2Jä"
    )


def test_deep_tree_is_drawn_without_recursion():
    node = leaf("/x")
    for _ in range(1000):
        node = directory("/x", node)
    assert len(list(draw_tree(node, ASCII))) == 1001


def test_names_are_neither_markup_nor_wrapped():
    name = "[bold]:smile: " * 100
    assert list(draw_tree(directory("/", leaf(f"/{name}")), ASCII))[1] == f"`-- {name}"


def test_only_unprintable_characters_are_escaped_for_display():
    assert printable("añ b") == "añ b"
    assert printable("\u202e\x00") == "\\u202e\\x00"
