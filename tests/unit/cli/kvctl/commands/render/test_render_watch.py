"""``kvctl render --watch``, on the simulated clock of an in-memory member."""

import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.commands.render import command
from kvd.cli.kvctl.commands.render.schedule import Inbox, Schedule
from kvd.client.v3 import Put
from tests.unit.cli.kvctl.transfer.files import enable_v3_auth

OUT, TEMPLATE = Path("out"), Path("template")
STEP_SECONDS = 0.25


class Watching:
    """
    Runs the command, and lets a generator act whenever it waits.

    :ivar passes: the start time of each pass.
    """

    def __init__(self, transfers, monkeypatch):
        self.transfers, self.passes = transfers, []
        self._monkeypatch = monkeypatch
        run_pass = command.Renderer.run_pass

        def record(renderer):
            self.passes.append(self.seconds())
            run_pass(renderer)

        monkeypatch.setattr(command.Renderer, "run_pass", record)
        monkeypatch.setattr(command, "time", SimpleNamespace(monotonic=self.seconds))

    def seconds(self):
        return self.transfers.member.seconds

    def run(self, script, flags="--prefix /a/ --prefix /b/"):
        """:param script: yields the seconds to wait. Its end sends SIGTERM."""
        resume_at = 0

        def wait(_inbox, seconds):
            nonlocal resume_at
            if self.seconds() < resume_at:
                self.transfers.member.advance(min(seconds, STEP_SECONDS) + 1e-6)
            elif (pause := next(script, None)) is None:
                signal.raise_signal(signal.SIGTERM)
            else:
                resume_at = self.seconds() + pause

        self._monkeypatch.setattr(Inbox, "wait", wait)
        result = self.transfers.run(f"--api 3 render template out {flags} --watch")
        assert result.status == 0, result.err
        return result.err


@pytest.fixture
def watching(transfers, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    TEMPLATE.write_text("{{ value('/a/x') | int }} {{ value('/b/y') }}")
    transfers.put_v3({"/a/x": "1", "/b/y": "1"})
    return Watching(transfers, monkeypatch)


def test_first_change_renders_at_once_and_a_burst_once_more(transfers, watching):
    def script():
        yield 5
        transfers.put_v3({"/b/y": "2"})
        yield STEP_SECONDS
        assert OUT.read_text() == "1 2"
        for number in range(3, 9):
            transfers.put_v3({"/a/x": f"{number}", "/b/y": f"{number}"})
        transfers.put_v3({"/elsewhere": ""})
        yield 5

    watching.run(script())
    _, second, third = watching.passes
    assert (OUT.read_text(), third - second) == ("8 8", pytest.approx(1, abs=0.01))


def test_change_during_a_pass_causes_one_more(transfers, watching, monkeypatch):
    update = command.Output.update

    def change_first(output, content):
        if len(watching.passes) == 1:
            transfers.put_v3({"/a/x": "2"})
            transfers.member.advance(STEP_SECONDS)
        return update(output, content)

    monkeypatch.setattr(command.Output, "update", change_first)
    watching.run(iter([5]))
    assert (OUT.read_text(), len(watching.passes)) == ("2 1", 2)


def test_edited_output_is_repaired_after_a_minute(watching):
    def script():
        OUT.write_text("edited")
        yield 61

    watching.run(script())
    assert (OUT.read_text(), len(watching.passes)) == ("1 1", 2)


def test_error_keeps_the_file_and_is_reported_once(transfers, watching):
    def script():
        for _ in range(2):
            transfers.put_v3({"/a/x": "many"})
            yield 10
            assert OUT.read_text() != "many"
            transfers.put_v3({"/a/x": "2"})
            yield 2

    assert watching.run(script()).count("not an integer") == 2
    assert (OUT.read_text(), len(watching.passes) > 8) == ("2 1", True)


def test_retries_double_from_a_second_to_a_minute():
    schedule, delays = Schedule(), []
    for _ in range(8):
        schedule.pass_failed(0)
        delays.append(schedule.due_at(has_changed=False))
    assert delays == [1, 2, 4, 8, 16, 32, 60, 60]
    schedule.pass_succeeded(0)
    schedule.pass_failed(0)
    assert schedule.due_at(has_changed=False) == 1


def test_outage_at_the_start_and_later_is_outlasted(transfers, watching):
    def script():
        transfers.member.start()
        yield 5
        assert OUT.read_text() == "1 1"
        transfers.member.stop()
        yield 3
        transfers.member.start()
        transfers.result_of(transfers.v3.compact(transfers.put_v3({"/a/x": "2"})))
        yield 20

    transfers.member.stop()
    assert "retrying out" in watching.run(script())
    assert OUT.read_text() == "2 1"


def test_withdrawn_permission_is_outlasted(transfers, watching):
    enable_v3_auth(transfers.member, ann="/")
    transfers.auth = ("ann", "pw")
    root = transfers.member.v3_client(auth=("root", "pw"))

    def script():
        yield 2
        transfers.result_of(
            root.call("auth/user/revoke", {"name": "ann", "role": "ann"})
        )
        transfers.result_of(root.txn(then=[Put("/a/x", "2"), Put("/b/y", "2")]))
        yield 3
        assert OUT.read_text() == "1 1"
        transfers.result_of(
            root.call("auth/user/grant", {"user": "ann", "role": "ann"})
        )
        yield 10
        transfers.result_of(root.put("/a/x", "3"))
        yield 2

    assert "permission denied" in watching.run(script())
    assert OUT.read_text() == "3 2"


def test_template_is_read_again_only_on_sighup_and_only_if_valid(transfers, watching):
    def script():
        TEMPLATE.write_text("{{ broken")
        signal.raise_signal(signal.SIGHUP)
        yield 2
        TEMPLATE.write_text("new")
        transfers.put_v3({"/a/x": "2"})
        yield 2
        assert OUT.read_text() == "2 1"
        signal.raise_signal(signal.SIGHUP)
        yield 2

    assert "keeping the previous template: template, line 1" in watching.run(script())
    assert OUT.read_text() == "new"


def test_invalid_template_ends_the_command_at_the_start(transfers, watching):
    TEMPLATE.write_text("{{ broken")
    result = transfers.run("--api 3 render template out --prefix /a/ --watch")
    assert (result.status, watching.passes) == (1, [])


def test_bad_instance_is_skipped_but_the_list_is_kept_if_most_turn_bad(
    transfers, watching
):
    TEMPLATE.write_text("{% for it in instances('/s/') %}{{ it.address }} {% endfor %}")
    Path("rejected").write_text("bad\n")
    transfers.put_v3({f"/s/{n}": f"a:{n}" for n in range(1, 5)})
    transfers.put_v3({"/s/0": "bad:1"})
    seen = []

    def script():
        yield 2
        seen.append(OUT.read_text())
        Path("rejected").write_text("bad\na:1\n")  # Its name has left DNS.
        transfers.put_v3({"/s/5": "a:5"})
        yield 2
        seen.append(OUT.read_text())
        Path("rejected").write_text("bad\na:[1-4]\n")  # DNS is down.
        transfers.put_v3({"/s/6": "a:6"})
        yield 2
        seen.append(OUT.read_text())
        Path("rejected").write_text("")
        yield 10
        seen.append(OUT.read_text())

    flags = "--prefix /s/ --check '! grep -qf rejected $1'"
    messages = watching.run(script(), flags)
    assert seen == [
        "a:1 a:2 a:3 a:4 ",
        "a:2 a:3 a:4 a:5 ",
        "a:2 a:3 a:4 a:5 ",
        "bad:1 a:1 a:2 a:3 a:4 a:5 a:6 ",
    ]
    assert messages.count("skipping /s/0") == 1
