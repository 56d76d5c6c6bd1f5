"""Tests for writing the audit log, including full disks, slow disks and rotation."""

import errno
import json
import os

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.errors import ConfigError
from kvd.features.audit.log import (
    CLOSE_SECONDS,
    ERROR_BYTES_MAX,
    ERROR_BYTES_PER_SECOND,
    ERROR_CLIENTS_MAX,
    RETRY_SECONDS,
    SUMMARY_SECONDS,
    TEXT_MAX,
    WRITE_SECONDS,
    AuditLog,
    json_string,
    key_list_field,
)
from tests.support.audit_lines import AuditLines, Worker

LINE_BYTES_MAX = 48 << 10  # journald's limit on the length of a line


@pytest.fixture
def lines(tmp_path):
    return AuditLines(tmp_path, waiting_bytes_max=1000)


def audit_log(output):
    return AuditLog(output, worker=Worker(), clock=Clock(), wall_time_ns=lambda: 0)


def write(lines, what):
    lines.log.write(f'"what":{json_string(what)}', "ann", "::1", "ok")


def written(lines):
    return [item["what"] for item in lines.take()]


def test_audit_line_stays_within_the_maximum_size(lines):
    worst = "\x00" * 10_000
    assert json.loads(json_string(worst)) == worst[:TEXT_MAX] + "..."
    assert (
        json.loads(json_string(b"\xff" * 10_000))
        == ("\\xff" * TEXT_MAX)[:TEXT_MAX] + "..."
    )
    wide = AuditLines(lines.path.parent)
    both = key_list_field("put", [worst] * 1000) + key_list_field(
        "deleted", [worst] * 1000
    )
    wide.log.write(f'"what":{json_string(worst)}{both}', worst, worst, "unknown")
    (line,) = wide.text.encode().splitlines()
    assert 30_000 < len(line) < LINE_BYTES_MAX
    assert len(json.loads(line)["put"]) == 2


def test_audit_line_with_a_truncated_key_list_says_that_there_are_more_keys():
    shown = json.loads(f"{{{key_list_field('put', [b'key'] * 10_000)[1:]}}}")
    assert 1000 < len(shown["put"]) < 10_000
    assert shown["more"] is True
    assert not key_list_field("put", [])


def test_invalid_utf8_is_escaped_in_audit_lines(lines):
    write(lines, "/a\udcff")
    assert lines.text.endswith(
        '"what":"/a\\udcff","user":"ann","address":"::1","result":"ok"}\n'
    )


@pytest.mark.parametrize("sign", "\n\x85\u2028\x9b\u202e")
def test_line_breaks_and_terminal_controls_in_keys_are_escaped(lines, sign):
    key = f"é{sign}forged"
    write(lines, key)
    assert sign not in lines.text[:-1]
    assert "é" in lines.text
    assert written(lines) == [key]


def test_hanging_disk_drops_audit_lines_without_blocking_requests(lines, log_lines):
    lines.worker.hangs = True
    write(lines, "0")
    lines.take()
    for number in range(1, 20):
        write(lines, str(number))
    assert lines.log.lost == 13
    assert [log_line.split()[0] for log_line in log_lines] == ["error"]
    lines.worker.go_on()
    assert written(lines) == [str(number) for number in range(7)]
    assert log_lines[1].endswith("13 lines have been lost since startup")
    write(lines, "later")
    assert written(lines) == ["later"]


def test_whole_lines_are_written_once_a_full_disk_has_space_again(
    lines, log_lines, monkeypatch
):
    write(lines, "0")
    assert written(lines) == ["0"]
    write(lines, "1")
    real = os.write

    def full(descriptor, data):
        if len(data) < 80:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(descriptor, data[:30])

    monkeypatch.setattr(os, "write", full)
    assert written(lines) == []
    write(lines, "2")
    monkeypatch.undo()
    lines.clock.advance(RETRY_SECONDS)
    assert written(lines) == ["1", "2"]
    assert lines.log.lost == 0
    assert "No space left on device" in log_lines[0]


def test_audit_lines_only_partly_written_to_stdout_are_completed_later(
    monkeypatch, log_lines
):
    log, taken = audit_log("stdout"), []

    def slow(_descriptor, data):
        if len(taken) % 3 == 2:
            taken.append(b"")
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        taken.append(bytes(data[:100]))
        return len(taken[-1])

    monkeypatch.setattr(os, "write", slow)
    for number in range(20):
        log.write(f'"what":{number}', "", "", "ok")
    log._clock.pump([RETRY_SECONDS] * 20)
    lines = b"".join(taken).splitlines()
    assert [json.loads(line)["what"] for line in lines] == list(range(20))
    assert "temporarily unavailable" in log_lines[0]


def test_audit_log_is_reopened_after_rotation(lines, log_lines):
    write(lines, "1")
    assert written(lines) == ["1"]
    os.rename(lines.path, f"{lines.path}.1")
    write(lines, "2")
    lines.log.reopen()
    assert '"what":"2"' in lines.text
    os.unlink(lines.path)
    os.mkdir(lines.path)
    lines.log.reopen()
    assert "cannot reopen" in log_lines[0]


def test_audit_file_is_hidden_from_other_users_whatever_the_umask(tmp_path):
    log, umask = audit_log(str(tmp_path / "audit")), os.umask(0)
    try:
        log.open()
    finally:
        os.umask(umask)
    Deferred.fromCoroutine(log.close())
    assert (tmp_path / "audit").stat().st_mode & 0o777 == 0o640


def test_unwritable_audit_file_is_a_config_error(tmp_path):
    with pytest.raises(ConfigError, match=r"^audit-log: cannot write to .*: Is a dir"):
        audit_log(str(tmp_path)).open()


def test_audit_log_can_be_written_to_stderr(capfd):
    log = audit_log("stderr")
    log.open()
    log.reopen()
    log.write('"what":"1"', "", "", "ok")
    Deferred.fromCoroutine(log.close())
    assert json.loads(capfd.readouterr().err)["what"] == "1"


def test_close_flushes_lines_but_gives_up_on_a_hanging_disk(lines):
    write(lines, "1")
    lines.worker.hangs = True
    lines.clock.advance(WRITE_SECONDS)
    write(lines, "2")
    closing = Deferred.fromCoroutine(lines.log.close())
    lines.clock.advance(CLOSE_SECONDS / 2)
    assert not closing.called
    lines.clock.advance(CLOSE_SECONDS / 2)
    assert closing.called
    lines.worker.go_on()
    assert written(lines) == ["1", "2"]
    assert not lines.clock.getDelayedCalls()


def reject(lines, count, address="::2", result="refused"):
    for _ in range(count):
        lines.log.write(f'"what":{json_string("x" * 900)}', "", address, result)


def requests_in(records):
    return sum(record.get("count", 1) for record in records)


@pytest.mark.parametrize("result", ["refused", "failed", "unknown"])
def test_flood_of_failed_requests_is_summarized_and_all_writes_are_still_audited(
    lines, result
):
    reject(lines, 5000, result=result)
    write(lines, "change")
    reject(lines, 1, "::3", result)
    lines.clock.advance(SUMMARY_SECONDS)
    *flood, change, other_client, summary = lines.take()
    assert (change["what"], other_client["address"]) == ("change", "::3")
    assert summary == {
        "what": "suppressed",
        "count": 5000 - len(flood),
        "user": "",
        "address": "::2",
        "result": result,
    }
    assert len(lines.text) < 2 * ERROR_BYTES_PER_SECOND
    assert lines.log.lost == 0
    reject(lines, 1, result=result)
    assert written(lines) == ["x" * 900]


def test_audit_records_of_failed_requests_from_all_addresses_share_one_rate_limit(
    lines,
):
    for number in range(5000):
        reject(lines, 1, f"::{number}")
    lines.clock.advance(SUMMARY_SECONDS)
    records = lines.take()
    assert len(records) < 2 * ERROR_CLIENTS_MAX
    assert requests_in(records) == 5000


def test_failed_requests_are_counted_instead_of_buffered_while_the_disk_hangs(lines):
    lines.worker.hangs = True
    for _ in range(10):
        for number in range(50):
            reject(lines, 10, f"::{number}")
        lines.clock.advance(SUMMARY_SECONDS)
    write(lines, "change")
    lines.worker.go_on()
    lines.clock.pump([SUMMARY_SECONDS] * 2)
    records = lines.take()
    assert requests_in(records) == 5001
    assert "change" in [record["what"] for record in records]
    assert len(lines.text) < 1.1 * ERROR_BYTES_MAX


def test_burst_of_audit_records_is_written_without_the_usual_flush_delay(tmp_path):
    lines = AuditLines(tmp_path, waiting_bytes_max=2 << 20)
    for _ in range(40):
        for _ in range(100):
            write(lines, "x" * 900)
        lines.clock.advance(0)
    assert len(lines.take()) == 4000


def write_large_change(lines, count, size=1):
    facts = (f'"what":"{number}"' for number in range(count))
    lines.log.write_continuation_lines(facts, size, "ann", "::1")


def test_audit_record_larger_than_the_buffer_does_not_displace_other_records(lines):
    write_large_change(lines, 50)
    write(lines, "other")
    lines.clock.pump([WRITE_SECONDS] * 50)
    found = written(lines)
    found.remove("other")
    assert found == [str(number) for number in range(50)]


def test_large_audit_record_is_written_over_several_reactor_iterations(tmp_path):
    lines, made = AuditLines(tmp_path), []

    def slow_lines():
        for number in range(100):
            lines.clock.rightNow += 0.001
            made.append(number)
            yield f'"what":"{number}"'

    lines.log.write_continuation_lines(slow_lines(), 1, "ann", "::1")
    assert len(made) < 10
    lines.clock.advance(0)
    assert len(lines.take()) == 100


def test_large_audit_records_take_bounded_memory_while_the_disk_hangs(lines, log_lines):
    lines.worker.hangs = True
    for _ in range(3):
        write_large_change(lines, 50, size=100 << 20)
    assert lines.log.lost == 1
    assert len(log_lines) == 1


def test_closing_the_audit_log_flushes_everything_that_is_still_pending(
    lines,
):
    reject(lines, 100)
    write_large_change(lines, 50)
    Deferred.fromCoroutine(lines.log.close())
    assert not lines.clock.getDelayedCalls()
    assert requests_in(lines.take()) == 150
