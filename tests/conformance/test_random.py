"""
Compares random sequences of v2 requests with etcd, step by step.

``TEST_CONFORMANCE_EXAMPLES`` sets the number of sequences (default 30). Hypothesis
shrinks a failure to the shortest sequence, which can be pasted into a table.
"""

import pytest
from hypothesis import HealthCheck, given, note, settings
from hypothesis import strategies as st

from tests.conformance.random_helpers import EXAMPLES
from tests.conformance.rows import Row

pytestmark = [pytest.mark.oracle, pytest.mark.slow]

STEPS_MAX = 25

# Keys and directories share names, so that they conflict.
paths = st.sampled_from(
    ["", "/a", "/a/", "/a/b", "/a/b/c", "/a/_h", "/a/_h/x", "/ab", "/_h", "/_h/a", "/d"]
)
values = st.sampled_from(["", "1", "2", "%C3%A9", "<%26>"])
indexes = st.integers(-1, STEPS_MAX + 1).map("@{}".format)
times = st.sampled_from(["", "100", "1000"])


def optional(*chunks: tuple[str, st.SearchStrategy[str]]) -> st.SearchStrategy[str]:
    """Generate a form from any subset of the fields, in any order."""
    drawn = [
        st.one_of(st.none(), values.map(f"{name}={{}}".format))
        for name, values in chunks
    ]
    return st.tuples(*drawn).map(
        lambda fields: "&".join(field for field in fields if field is not None)
    )


true = st.just("true")
either = st.sampled_from(["true", "false"])
conditions = optional(
    ("prevExist", either),
    ("prevValue", st.sampled_from(["1", "2", "%C3%A9", "%FF"])),
    ("prevIndex", st.one_of(st.just("0"), indexes)),
)


def loses_no_value(step: str) -> bool:
    """Return False for the writes of a directory that kvd rejects on purpose."""
    # etcd discards the value of a directory, and erases that of a key in an update.
    return "dir=true" not in step or (" value=&" in step and "prev" not in step)


writes = st.builds(
    "PUT ${}?{} value={}&{}".format,
    paths,
    conditions,
    values,
    optional(("dir", either), ("ttl", times), ("noValueOnSuccess", true)),
).filter(loses_no_value)
plain_writes = st.builds("PUT ${} value={}".format, paths, values)
directories = st.builds("PUT ${} dir=true".format, paths)
refreshes = st.builds(
    "PUT ${}?{} refresh=true&ttl={}".format, paths, conditions, st.just("100")
)
posts = st.builds(
    "POST ${} value={}&{}".format, paths, values, optional(("dir", true))
).filter(loses_no_value)
deletes = st.builds(
    "DELETE ${}?{}&{}".format,
    paths,
    optional(("dir", true), ("recursive", true)),
    st.one_of(st.just(""), conditions),
)
reads = st.builds(
    "{} ${}?{}".format,
    st.sampled_from(["GET", "GET", "HEAD"]),
    paths,
    optional(("recursive", either), ("sorted", true), ("quorum", either)),
)
live_watches = st.builds(
    "{}?{}".format, paths, optional(("recursive", true), ("stream", true))
)
# From a past index, etcd ends a stream early, reports hidden keys, and reports the
# deletion of /a to a watch of /ab. These watches avoid all three.
indexed_watches = st.builds(
    "{}?{}&waitIndex={}".format,
    st.sampled_from(["/a/b", "/a/b/c", "/a/_h", "/a/_h/x", "/_h", "/_h/a", "/d"]),
    optional(("recursive", true)),
    indexes,
)
watches = st.builds(
    "w{}> GET ${}&wait=true".format,
    st.integers(1, 6),
    st.one_of(live_watches, indexed_watches),
)

steps = st.lists(
    st.one_of(
        writes, plain_writes, plain_writes, directories, refreshes, posts, deletes,
        reads, watches,
    ),
    min_size=1,
    max_size=STEPS_MAX,
)  # fmt: skip


def path_of(step: str) -> str:
    return step.partition("$")[2].partition("?")[0].rstrip("/")


def avoid_repeated_removals(steps: list[str]) -> list[str]:
    """Don't stream a path that is deleted, since only etcd reports that twice."""
    deleted = {path_of(step) for step in steps if step.startswith("DELETE")}
    return [
        step.replace("stream=true", "stream=false")
        if path_of(step) in deleted
        else step
        for step in steps
    ]


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(steps=steps.map(avoid_repeated_removals))
def test_random_v2_requests_match_etcd(steps, pair) -> None:
    end = ("GET $?recursive=true&sorted=true", "GET $?recursive=true")
    sequence = Row("a random sequence", (*steps, *end), listens=True)
    difference = pair.difference(sequence)
    if difference:
        note("the sequence:\n" + "\n".join(steps))
    assert not difference, difference
