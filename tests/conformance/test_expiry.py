"""Compares v2 TTLs with etcd: their display, expiry and expiry events."""

import pytest

from tests.conformance.rows import names, row

pytestmark = [pytest.mark.oracle, pytest.mark.slow]

# TTLs beyond 32 bits, whose end still fits in 64 bits as nanoseconds.
EXTREMES = ("4294967296", "7000000000")

SHOWN = [
    row(
        "a TTL is shown with its expiration time", "PUT $/a value=1&ttl=100", "GET $/a"
    ),
    row(
        "a TTL on a directory",
        "PUT $/d dir=true&ttl=100",
        "PUT $/d/a value=1",
        "GET $?recursive=true",
    ),
    row(
        "a create and a post take a TTL",
        "PUT $/a?prevExist=false value=1&ttl=100",
        "POST $/q value=1&ttl=100",
        "POST $/q dir=true&ttl=100",
    ),
    row("an empty TTL means no TTL", "PUT $/a value=1&ttl="),
    row("a set without a TTL clears it", "PUT $/a value=1&ttl=100", "PUT $/a value=1"),
    row("a set changes the TTL", "PUT $/a value=1&ttl=100", "PUT $/a value=1&ttl=1000"),
    row(
        "an update with a TTL of a directory",
        "PUT $/d dir=true",
        "PUT $/d?prevExist=true ttl=100",
        "GET $/d",
        "PUT $/d?prevExist=true dir=true",
        "GET $/d",
    ),
    row("a TTL with leading zeros", "PUT $/a value=1&ttl=000100"),
    row(
        "a TTL of years",
        "PUT $/a value=1&ttl=100000000",
        "PUT $/b value=1&ttl=1000000000",
    ),
    row("a quorum get shows the TTL", "PUT $/a value=1&ttl=100", "GET $/a?quorum=true"),
    row(
        "noValueOnSuccess hides the TTL",
        "PUT $/a?noValueOnSuccess=true value=1&ttl=100",
        "GET $/a",
    ),
    *(
        row(f"a set with the ttl {ttl}", f"PUT $/a value=1&ttl={ttl}")
        for ttl in EXTREMES
    ),
    *(
        row(
            f"a create with the ttl {ttl}",
            f"PUT $/a?prevExist=false value=1&ttl={ttl}",
        )
        for ttl in EXTREMES
    ),
    # One write per row, because an immediate expiry takes an index at an unpredictable
    # time.
    *(
        row(f"a post with the ttl {ttl}", f"POST $/q value=1&ttl={ttl}")
        for ttl in EXTREMES
    ),
    *(
        row(
            f"an update with the ttl {ttl}",
            "PUT $/a value=1",
            f"PUT $/a?prevExist=true value=2&ttl={ttl}",
        )
        for ttl in EXTREMES
    ),
    *(
        row(
            f"a swap with the ttl {ttl}",
            "PUT $/a value=1",
            f"PUT $/a?prevValue=1 value=2&ttl={ttl}",
        )
        for ttl in EXTREMES
    ),
    *(
        row(
            f"a refresh with the ttl {ttl}",
            "PUT $/a value=1",
            f"PUT $/a refresh=true&ttl={ttl}",
        )
        for ttl in EXTREMES
    ),
]

ENDS = [
    row(
        "a past event shows its original TTL, and a get the current one",
        "PUT $/a value=1&ttl=100",
        "PUT $/d dir=true&ttl=100",
        "PUT $/a?prevExist=true value=2&ttl=200",
        "DELETE $/a",
        "PUT $/b value=1&ttl=100",
        "w> GET $/b?wait=true",
        "pause 3.5",
        "GET $?wait=true&recursive=true&waitIndex=@1",
        "GET $?wait=true&recursive=true&waitIndex=@2",
        "GET $?wait=true&recursive=true&waitIndex=@3",
        "GET $?wait=true&recursive=true&waitIndex=@4",
        "GET $/b",
        "GET $/b?quorum=true",
        "PUT $/b value=2",
        "w<",
        "DELETE $/d?dir=true",
    ),
    row(
        "a TTL of zero is omitted and expires immediately",
        "PUT $/a value=1&ttl=0",
        "until gone $/a",
    ),
    row(
        "a key expires with an event",
        "w> GET $/a?wait=true&waitIndex=@2",
        "PUT $/a value=1&ttl=1",
        "w<",
        "until gone $/a",
    ),
    row(
        "a directory expires with its contents, as one event",
        "PUT $/d dir=true&ttl=1",
        "PUT $/d/a value=1",
        "PUT $/d/b value=1&ttl=1000",
        "w> GET $/?wait=true&recursive=true",
        "w<",
        "w< end",
        "until gone $/d",
        "GET $/d/b",
        "GET $?wait=true&recursive=true&waitIndex=@4",
    ),
    row(
        "a child with a shorter TTL expires first",
        "PUT $/d dir=true&ttl=2",
        "PUT $/d/a value=1&ttl=1",
        "w> GET $/?wait=true&recursive=true&stream=true",
        "w<",
        "w<",
        "until gone $/d",
        "GET $?wait=true&recursive=true&waitIndex=@3",
        "GET $?wait=true&recursive=true&waitIndex=@4",
    ),
    row(
        "keys expire in deadline order, each with its own index",
        "PUT $/a value=1&ttl=2",
        "PUT $/b value=1&ttl=1",
        "PUT $/c dir=true&ttl=3",
        "until gone $/b",
        "until gone $/a",
        "until gone $/c",
        "GET $?wait=true&recursive=true&waitIndex=@4",
        "GET $?wait=true&recursive=true&waitIndex=@5",
        "GET $?wait=true&recursive=true&waitIndex=@6",
    ),
    row(
        "a key below an expired directory makes a permanent one",
        "PUT $/d dir=true&ttl=0",
        "until gone $/d",
        "PUT $/d/a value=1",
        "GET $/d?recursive=true",
    ),
    row(
        "a refresh postpones the expiration",
        "PUT $/a value=1&ttl=1",
        "PUT $/a refresh=true&ttl=1000",
        "pause 1.7",
        "GET $/a",
    ),
    row(
        "an update without a TTL clears the expiration",
        "PUT $/a value=1&ttl=1",
        "PUT $/a?prevExist=true value=2",
        "PUT $/d dir=true&ttl=1",
        "PUT $/d?prevExist=true",
        "pause 1.7",
        "GET $?recursive=true",
    ),
    row(
        "a refresh with a TTL of zero expires immediately",
        "PUT $/a value=1",
        "PUT $/a refresh=true&ttl=0",
        "until gone $/a",
    ),
    *(
        row(
            f"{name} with a TTL that overflows",
            "PUT $/a value=1",
            f"PUT $/a?noValueOnSuccess=true value=2&{fields}",
            "pause 0.7",
            "GET $/a",
            deviation="kvd keeps the key, while etcd deletes it at once",
        )
        for name, fields in {
            "a set": "ttl=9223372036854775807",
            "an update": "prevExist=true&ttl=9223372036",
            "a compare-and-swap": "prevValue=1&ttl=9223372036",
        }.items()
    ),
    row(
        "a set with a TTL of 292 years is permanent",
        "PUT $/a value=1&ttl=9223372036",
        "pause 0.7",
        "GET $/a",
    ),
    row(
        "a hidden key expires without notifying its directory's watchers",
        "PUT $/d/_h value=1&ttl=1",
        "w> GET $/d?wait=true&recursive=true",
        "until gone $/d/_h",
        "PUT $/d/a value=1",
        "w<",
    ),
    row(
        "an expired directory is reported to watchers below it",
        "PUT $/d dir=true&ttl=1",
        "PUT $/d/a/b value=1",
        "w> GET $/d/a/b?wait=true",
        "v> GET $/d/no?wait=true",
        "w<",
        "w< end",
        "v< nothing",
    ),
    row(
        "a stream gets one event when its own key expires",
        "PUT $/a value=1&ttl=1",
        "w> GET $/a?wait=true&stream=true",
        "w<",
        "w< nothing",
        deviation="etcd sends a stream the removal of its own key twice",
    ),
]

ROWS = [*SHOWN, *ENDS]


@pytest.mark.parametrize("row", ROWS, ids=names(ROWS))
def test_ttl_and_expiry_match_etcd(row, agree) -> None:
    agree(row)
