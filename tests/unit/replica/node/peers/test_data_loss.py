"""When a member believes the peers that say it has lost its data."""

from kvd.replica.node.peers.data_loss import DataLossDetector


def report(detector, now, **facts):
    usual = {"is_applying": False, "is_recognized": False, "has_entries": True}
    return detector.record_report(now=now, **usual | facts)


def test_member_with_an_empty_log_believes_the_first_report_of_data_loss():
    assert report(DataLossDetector(1.0), 5.0, has_entries=False)


def test_member_with_entries_believes_only_reports_of_data_loss_that_continue():
    detector = DataLossDetector(1.0)
    assert [report(detector, now) for now in (5.0, 5.9, 6.0)] == [False, False, True]


def test_outdated_report_of_data_loss_restarts_the_wait():
    detector = DataLossDetector(1.0)
    report(detector, 5.0)
    assert not report(detector, 6.0, is_recognized=True)
    assert [report(detector, now) for now in (7.0, 8.0)] == [False, True]


def test_report_of_data_loss_during_apply_neither_starts_nor_restarts_the_wait():
    detector = DataLossDetector(1.0)
    assert not report(detector, 1.0, is_applying=True)
    assert not report(detector, 5.0)
    assert not report(detector, 6.0, is_applying=True)
    assert report(detector, 6.0)
