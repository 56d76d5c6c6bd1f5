"""Member IDs for the tests of the v2 members API."""

# An invalid ID is echoed unchanged, and a valid one in canonical form.
IDS = [
    ("xyz", "xyz"),
    ("0x1", "0x1"),
    ("+1", "+1"),
    ("-1", "-1"),
    ("1_0", "1_0"),
    ("10000000000000000", "10000000000000000"),
    ("FFFFFFFFFFFFFFFF", "ffffffffffffffff"),
    ("0001", "1"),
    ("00", "0"),
    ("%31", "1"),
    ("%201", " 1"),
    ("1%0a", "1\n"),
    ("a1/", "a1/"),
    ("a1/x", "a1/x"),
    ("leader", "leader"),
    ("%EF%BC%91", "１"),
]
