"""Numbers and lists in sentences."""

from kvd.health.formatting import (
    capitalize_sentence,
    format_seconds,
    format_size,
    join_names,
    pluralize,
)


def test_counts_and_durations_are_formatted_for_messages():
    assert pluralize(1, "entry") == "1 entry"
    assert pluralize(1300, "entry") == "1,300 entries"
    assert pluralize(2, "member") == "2 members"
    assert [format_seconds(1.44), format_seconds(61)] == ["1.4 s", "61 s"]


def test_sizes_are_formatted_in_decimal_units():
    assert [format_size(0), format_size(999), format_size(1e6)] == [
        "0 bytes",
        "999 bytes",
        "1 MB",
    ]
    assert [format_size(1500), format_size(67_108_864), format_size(74.9e9)] == [
        "1.5 kB",
        "67.1 MB",
        "74.9 GB",
    ]
    assert format_size(2e15) == "2 PB"


def test_names_are_joined_and_sentences_are_capitalized():
    assert [join_names(["a"]), join_names(["a", "b", "c"])] == ["a", "a, b and c"]
    assert capitalize_sentence("one member", ["etcd-1"]) == "One member"
    assert capitalize_sentence("etcd-1 leads", ["etcd-1"]) == "etcd-1 leads"
