"""Tests for ``kvctl top``, using fake member observations."""

from contextlib import suppress

import pytest

from kvd.cli.kvctl.apis.survey import MemberListUnavailable
from kvd.cli.kvctl.commands import top
from kvd.cli.kvctl.commands.top import (
    HEADINGS,
    build_rows,
    columns_that_fit,
    format_member_notes,
    format_plain,
)
from kvd.health.observations import format_bytes, replication_lag
from kvd.health.survey import Survey
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.cli.kvctl.fake_transport import Terminal
from tests.unit.cli.kvctl.observations import (
    healthy_observation,
    make_member,
    unreachable_observation,
)

NAMES = [heading.lower() for heading in HEADINGS]
GETS, PUTS = (
    "etcd_http_received_total{method=GET}",
    "etcd_http_received_total{method=PUT}",
)


class FakeStatusCollector:
    """Returns prepared observations, or fails for None."""

    def __init__(self, *observations):
        self.observations = list(observations)

    def list_members(self):
        if self.observations[0] is None:
            self.observations.pop(0)
            raise MemberListUnavailable(
                {"http://m1": "refused", "http://m2": "timed out"}
            )
        return self.observations.pop(0)

    def survey(self, found):
        return Survey(found)


def tables(*observations):
    pauses = []
    made = top._poll_tables(
        FakeStatusCollector(*observations), lambda _: (), lambda: pauses.append(1)
    )
    screens = [next(made) for _ in observations]
    return [getattr(screen, "members", screen) for screen in screens], pauses


def test_top_computes_rates_from_the_previous_poll():
    first, second = tables(
        [healthy_observation(metrics={GETS: 1}, at=0.0)],
        [healthy_observation(metrics={GETS: 7}, at=2.0)],
    )[0]
    assert first[0].cells[5] == "-"
    assert second[0].cells[5] == "3.0"


def test_top_shows_no_request_rate_for_a_member_that_was_just_unreachable():
    found, pauses = tables(
        [healthy_observation()],
        [unreachable_observation("m1")],
        [healthy_observation()],
    )
    assert [rows[0].cells[5] for rows in found] == ["-", "-", "-"]
    assert len(pauses) == 2


def test_top_reports_unreachable_cluster_and_keeps_polling():
    (gone, back), _ = tables(None, [healthy_observation()])
    assert str(gone) == (
        "could not get the member list from any endpoint:\n  http://m1: refused\n  "
        "http://m2: timed out"
    )
    assert back[0].cells[0] == "m1"


class Context:
    def __init__(self):
        self.streams = self
        self.out = Terminal()


def test_live_table_refreshes_until_interrupted():
    def frames():
        rows = top.build_rows(
            [
                healthy_observation("m1", state="leader"),
                unreachable_observation("m2", "[red]x"),
            ]
        )
        yield top.TopView(rows, ["user [bold]ann"])
        yield MemberListUnavailable({"http://m1": "nobody"})
        raise KeyboardInterrupt

    context = Context()
    top._show_live(context, frames())
    out = context.out.getvalue()
    assert "unreachable" in out
    assert "[red]x" in out  # server text is not interpreted as markup
    assert "user [bold]ann" in out
    assert "nobody" in out
    assert "\x1b[?25h" in out  # the cursor is shown again


@pytest.mark.parametrize("interval", ["0", "50ms", "-1s"])
def test_refresh_interval_below_the_minimum_is_rejected(interval):
    result = run_kvctl("top", "--interval", interval)
    assert (result.status, result.err) == (
        1,
        "Error: --interval must be at least 0.1s\n",
    )


def test_top_fails_with_endpoint_errors_if_no_member_responds():
    with suppress(KeyError):
        result = run_kvctl(
            "--endpoints", "http://127.0.0.1:1", "top", "--interval", "100ms"
        )
    assert result.status == 2
    assert result.err.startswith(
        "Error: could not get the member list from any endpoint:\n"
        "  http://127.0.0.1:1: connection refused\n"
    )


def cells(row):
    return dict(zip(NAMES, row.cells, strict=True))


def test_top_shows_a_value_in_every_column_for_a_kvd_member():
    before = {"am1": healthy_observation(metrics={GETS: 10, PUTS: 1}, at=5.0)}
    metrics = {
        GETS: 40,
        "etcd_http_received_total{method=QGET}": 5,
        PUTS: 2,
        "grpc_server_started_total{grpc_method=Range}": 10,
        "grpc_server_started_total{grpc_method=Txn}": 4,
        "grpc_server_started_total{grpc_method=Status}": 100,
        "etcd_debugging_store_watchers": 1,
        "etcd_debugging_mvcc_watcher_total": 2,
        "kvd_store_index": 77,
        "kvd_snapshot_bytes": 2048,
        "process_resident_memory_bytes": 50 << 20,
    }
    (row,) = build_rows(
        [healthy_observation(metrics=metrics, at=7.0, state="leader")], before
    )
    assert cells(row) == {
        "member": "m1",
        "state": "leader",
        "term": "3",
        "applied": "100",
        "lag": "0",
        "reads/s": "22.5",
        "writes/s": "2.5",
        "watches": "3",
        "index": "77",
        "snapshot": "2 kB",
        "memory": "52.4 MB",
        "note": "",
    }
    assert not row.bad


def test_missing_values_are_shown_as_dashes():
    bare = healthy_observation(
        state=None, term=None, applied=None, commit=None, version=""
    )
    row = cells(build_rows([bare])[0])
    assert {name for name, cell in row.items() if cell == "-"} == {*NAMES} - {
        "member",
        "note",
    }


def test_top_shows_no_rates_on_its_first_poll():
    row = cells(build_rows([healthy_observation(metrics={GETS: 5})])[0])
    assert (row["reads/s"], row["writes/s"]) == ("-", "-")


@pytest.mark.parametrize(("older", "at"), [(9, 1.0), (1, 0.0)])
def test_top_shows_no_request_rate_if_counters_were_reset_or_no_time_has_passed(
    older, at
):
    before = {"am1": healthy_observation(metrics={GETS: older})}
    row = cells(build_rows([healthy_observation(metrics={GETS: 5}, at=at)], before)[0])
    assert row["reads/s"] == "-"


def test_unreachable_member_row_shows_the_error():
    leader = healthy_observation(
        state="leader", metrics={"kvd_follower_lag_entries{To=am3}": 12}
    )
    found = build_rows([unreachable_observation(problem="connection refused"), leader])
    assert [row.bad for row in found] == [False, True]
    lost = cells(found[1])
    assert (lost["member"], lost["state"]) == ("m3", "unreachable")
    assert (lost["lag"], lost["note"]) == ("12", "connection refused")
    assert lost["applied"] == lost["memory"] == "-"


def test_unstarted_member_is_shown_by_its_peer_address():
    (row,) = build_rows(
        [
            unreachable_observation(
                member=make_member("", member_id="beef"), problem="not yet"
            )
        ]
    )
    assert row.cells[:2] == ("10.0.0.1:2", "unstarted")


def test_table_rows_are_sorted_by_member_name():
    found = build_rows(
        [
            healthy_observation("m3"),
            healthy_observation("m1"),
            unreachable_observation("m2"),
        ]
    )
    assert [row.cells[0] for row in found] == ["m1", "m2", "m3"]


@pytest.mark.parametrize(
    ("look", "note"),
    [
        ({"healthy": False}, "unhealthy"),
        ({"healthy": False, "leader": ""}, "unhealthy: no leader"),
        ({"metrics": {"kvd_out_of_space": 1}}, "out of disk space: rejecting writes"),
        ({"problem": "no metrics"}, "no metrics"),
    ],
)
def test_note_column_describes_what_is_wrong_with_a_member(look, note):
    assert cells(build_rows([healthy_observation(**look)])[0])["note"] == note


def test_state_column_marks_learners():
    row = build_rows([healthy_observation(metrics={"etcd_server_is_learner": 1})])[0]
    assert cells(row)["state"] == "learner"


def test_replication_lag_is_taken_from_the_status_of_a_kvd_or_etcd_leader():
    follower = healthy_observation("m2", applied=90)
    kvd = healthy_observation(
        state="leader", metrics={"kvd_follower_lag_entries{To=am2}": 7}
    )
    etcd = healthy_observation(state="leader", lags={"am2": 5})
    silent = healthy_observation(state="leader", commit=101)
    assert replication_lag(follower, [kvd, follower]) == 7
    assert replication_lag(follower, [etcd, follower]) == 5
    assert replication_lag(follower, [silent, follower]) == 11
    assert replication_lag(kvd, [kvd]) == 0
    assert replication_lag(healthy_observation("m2", applied=None), [silent]) is None
    assert (
        replication_lag(healthy_observation("m2", commit=None, applied=4), []) is None
    )


def test_replication_lag_is_never_negative():
    assert (
        replication_lag(
            healthy_observation("m2", applied=105),
            [healthy_observation("m1", commit=100)],
        )
        == 0
    )


def test_plain_table_columns_are_aligned():
    lines = format_plain(
        build_rows(
            [
                healthy_observation("m1"),
                unreachable_observation("long-name", problem="gone"),
            ]
        )
    )
    assert len(lines) == 3
    assert (
        len(
            {
                line.index(word)
                for line, word in zip(lines, ("STATE", "unr", "fol"), strict=True)
            }
        )
        == 1
    )
    assert lines[1].endswith("gone")
    assert lines[2] == lines[2].rstrip()


@pytest.mark.parametrize(
    ("value", "frames"),
    [
        (None, "-"),
        (float("nan"), "-"),
        (0, "0 bytes"),
        (1 << 40, "1.1 TB"),
    ],
)
def test_byte_sizes_are_formatted_with_units(value, frames):
    assert format_bytes(value) == frames


def headings(width):
    found = build_rows(
        [healthy_observation("m1", state="leader"), unreachable_observation("m2")]
    )
    return [HEADINGS[at] for at in columns_that_fit(found, width)]


def test_optional_columns_are_dropped_on_narrow_terminal():
    assert headings(200) == list(HEADINGS[:-1])
    whole = len("m1     unreachable TERM APPLIED LAG READS/S WRITES/S WATCHES INDEX")
    whole += len(" SNAPSHOT MEMORY")
    assert headings(whole) == list(HEADINGS[:-1])
    assert headings(whole - 1) == [each for each in HEADINGS[:-1] if each != "SNAPSHOT"]
    narrow = headings(1)
    assert narrow == ["MEMBER", "STATE", "LAG", "READS/S", "WRITES/S"]
    assert columns_that_fit([], 200) == list(range(len(HEADINGS) - 1))


def test_notes_about_members_are_formatted_as_separate_lines():
    assert format_member_notes(
        build_rows([healthy_observation("m1"), unreachable_observation("m2", "gone")])
    ) == ["m2: gone"]


def test_control_characters_from_members_are_escaped():
    hostile = "\x1b[31m\x07\n"
    found = build_rows(
        [
            healthy_observation(hostile, state=hostile),
            unreachable_observation("m2", problem=hostile),
        ]
    )
    assert all(cell.isprintable() for row in found for cell in row.cells)
    assert all(line.isprintable() for line in format_member_notes(found))
