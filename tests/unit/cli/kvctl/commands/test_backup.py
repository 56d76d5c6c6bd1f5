"""Tests for the messages of ``kvctl backup``."""

import pytest

from tests.unit.cli.kvctl.fake_transport import run


@pytest.mark.parametrize("command", ["save {directory}/saved", "take-over"])
def test_denied_command_says_that_it_needs_a_root_user(command, tmp_path):
    denied = (401, b"a backup needs a user with the root role\n")
    result = run(f"backup {command.format(directory=tmp_path)}", denied)
    assert result.status == 1
    assert "the root role; pass --user" in result.err


def test_dash_is_not_taken_as_a_file_name():
    result = run("backup save -")
    assert (result.status, result.sent) == (1, [])
    assert "name a file or a URL" in result.err
