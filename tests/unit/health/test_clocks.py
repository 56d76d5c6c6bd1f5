"""Tests for estimating clock skew from ``Date`` headers."""

from hypothesis import given
from hypothesis import strategies as st

from kvd.health.clocks import (
    ClockOffsetBounds,
    DateHeaderSample,
    check_clocks,
    clock_offset,
    parse_date_header,
)
from kvd.health.findings import Level


def samples(offset, times=(100.0, 100.3, 100.6, 100.9), trip=0.01):
    """Build samples of a clock that is ``offset`` ahead, read mid round trip."""
    return [
        DateHeaderSample(now, now + trip, float(int(now + trip / 2 + offset)))
        for now in times
    ]


@given(
    st.floats(-1e4, 1e4),
    st.lists(st.floats(1e5, 1e5 + 60), min_size=1, max_size=8),
    st.floats(0, 2),
)
def test_estimated_clock_offset_range_contains_the_true_offset(offset, times, trip):
    found = clock_offset(samples(offset, times, trip))
    assert found is not None
    assert found.least - 1e-6 <= offset <= found.most + 1e-6


def test_more_clock_samples_narrow_the_estimated_offset_range():
    once, often = clock_offset(samples(0.0, [100.5])), clock_offset(samples(0.0))
    assert once.most - once.least > 1
    assert often.most - often.least < 0.4


def test_contradictory_clock_samples_give_no_offset_estimate():
    assert clock_offset([DateHeaderSample(0, 0, 0), DateHeaderSample(1, 1, 60)]) is None
    assert clock_offset([]) is None


def test_minimum_clock_skew_is_derived_from_the_bounds_on_two_clock_offsets():
    assert ClockOffsetBounds(1, 2).relative_to(
        ClockOffsetBounds(-1, 0.5)
    ) == ClockOffsetBounds(0.5, 3)
    assert ClockOffsetBounds(-1, 2).minimum_skew == 0
    assert ClockOffsetBounds(-4, -3).minimum_skew == 3


def levels(**members):
    return [check_clock.level for check_clock in check_clocks(members)]


def messages(**members):
    return " | ".join(check_clock.message for check_clock in check_clocks(members))


def test_report_of_synchronized_clocks_states_the_measurement_precision():
    found = messages(m1=samples(0.0), m2=samples(0.1))
    assert levels(m1=samples(0.0), m2=samples(0.1)) == [Level.OK, Level.OK]
    assert "no clock skew between members (measured to within 0.2 s)" in found


def test_skew_is_reported_between_members_and_against_the_local_clock():
    found = messages(m1=samples(10.0), m2=samples(8.0), m3=samples(9.0))
    assert "m2 and m1 are at least 1.9 s apart" in found
    assert "m1 and this machine are at least 10.0 s apart" in found
    assert levels(m1=samples(10.0), m2=samples(8.0)) == [Level.WARNING, Level.PROBLEM]


def test_clock_of_a_single_member_is_compared_with_the_local_clock():
    assert levels(m1=samples(0.0)) == [Level.OK]


def test_member_without_clock_samples_is_left_out_of_the_clock_check():
    assert levels(m1=[]) == []


def test_clock_jump_during_the_check_is_a_warning():
    assert levels(m1=[DateHeaderSample(0, 0, 0), DateHeaderSample(1, 1, 60)]) == [
        Level.WARNING
    ]


def test_date_header_is_parsed_to_a_timestamp():
    assert parse_date_header({"date": "Tue, 24 Nov 2026 16:06:32 GMT"}) == 1795536392.0
    assert parse_date_header({"date": "yesterday"}) is None
    assert parse_date_header({}) is None
