"""Tests for the logger of class attributes."""

import re
from pathlib import Path

from twisted.logger import capturedLogs

import kvd
from kvd.base.class_logger import ClassLogger


class Component:
    log = ClassLogger()


def test_log_event_names_the_class_and_not_its_instance():
    with capturedLogs() as events:
        Component().log.info("started")
    assert events[0]["log_source"] is Component
    assert events[0]["log_namespace"] == f"{__name__}.Component"


def test_no_class_of_a_member_logs_its_instances():
    root = Path(kvd.__file__).parent
    assert not [
        path
        for path in root.rglob("*.py")
        if not path.is_relative_to(root / "client")
        and re.search(r"^    \w+.* = Logger\(", path.read_text(), re.MULTILINE)
    ]
