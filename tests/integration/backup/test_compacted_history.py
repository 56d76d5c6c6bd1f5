"""Runs the commands that kvctl prints after a compaction, word for word."""

import re
import signal

from tests.support.pages import Line

MEMBER = (
    "kvd --backup-url file://{}/archive --listen-client-urls http://127.0.0.1:2379 "
    "--advertise-client-urls http://127.0.0.1:2379 "
    "--listen-peer-urls http://127.0.0.1:2380"
)


def follow_hint(reader, output):
    """Run the commands of a hint, and return the last one's output."""
    restore, start, history = re.findall(r"(?m)^hint:   (.*?)\r?$", output)
    restore = restore.replace("BACKUP_URL", "file://$PWD/archive")
    reader.type([Line(restore, "restored ...\n...\n")])
    reader.start(start).wait_for_output("ready to serve")
    output = reader.terminal.type(reader.remap_ports(history))
    reader.end("until-", signal.SIGINT)
    return output


def changes(output):
    return re.findall(r"(?m)^(\d+) .* (put|delete) ", output)


def test_hints_lead_back_through_every_compaction(reader):
    reader.start(MEMBER.format(reader.directory)).wait_for_output("ready to serve")
    verify = "until kvctl backup verify file://$PWD/archive; do sleep 0.2; done"
    for command in (
        verify,
        "kvctl put '/my app/mode' safe",
        "kvctl put /other 1",
        "kvctl compaction 3",
        # The deletion is at the compacted revision itself, which no listing shows.
        "kvctl del '/my app/mode'",
        "kvctl compaction 4",
        "kvctl put /other 2",
        verify,
    ):
        reader.type([Line(command, "...\n")])
    output = reader.terminal.type("kvctl history '/my app/' --prefix")
    assert changes(output) == []
    output = follow_hint(reader, output)
    assert changes(output) == [("4", "delete")]
    output = follow_hint(reader, output)
    assert changes(output) == [("2", "put")]
    assert "hint" not in output
