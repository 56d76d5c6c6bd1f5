"""Numbers and lists in sentences."""

from kvd.frontend.ui.formatting import counted, listed, seconds, sentence, size


def test_numbers():
    assert counted(1, "entry") == "1 entry"
    assert counted(1300, "entry") == "1,300 entries"
    assert counted(2, "member") == "2 members"
    assert [seconds(1.44), seconds(61)] == ["1.4 s", "61 s"]


def test_sizes():
    assert [size(0), size(999), size(999.6e3)] == ["0 bytes", "999 bytes", "1 MB"]
    assert [size(1500), size(67_108_864), size(74.9e9)] == [
        "1.5 kB",
        "67.1 MB",
        "74.9 GB",
    ]
    assert size(2e15) == "2000 TB"


def test_lists_and_sentences():
    assert [listed(["a"]), listed(["a", "b", "c"])] == ["a", "a, b and c"]
    assert sentence("one member", ["etcd-1"]) == "One member"
    assert sentence("etcd-1 leads", ["etcd-1"]) == "etcd-1 leads"
