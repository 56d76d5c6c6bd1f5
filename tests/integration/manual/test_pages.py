"""Runs every command in the user documentation, and checks its output."""

import re
import signal
from pathlib import Path

import attrs
import pytest

from tests.integration.conftest import require
from tests.support.docs_runner import needs_clients
from tests.support.pages import (
    ROOT,
    Commands,
    Line,
    code_blocks,
    commands,
    named_block,
    other_tests,
    own_steps,
    parse_console_block,
    steps,
    stray_commands,
    unused_code_blocks,
)
from tests.support.servers import missing_tools

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"
PAGES = (
    "README.rst",
    *(
        str(page.relative_to(ROOT))
        for page in sorted(DOCS.rglob("*.rst"))
        if page.parent.name != "design"
    ),
)
FOLLOWED = [
    page
    for page in PAGES
    if any(isinstance(step, Commands) for step in own_steps(page))
]


def test_comments_of_a_page_decide_which_blocks_are_run(tmp_path):
    def block(command):
        return f".. code-block:: console\n\n   $ {command}"

    parts = [
        *("Title\n=====", ".. test: member", "One\n---"),
        *(".. test: not-run takes an hour", block("slow")),
        *(".. test: name first", block("a")),
        *("Two\n---", ".. test: elsewhere tests/other.py", block("b")),
        *("Six\n---", block("c"), "Try::", "   kvctl get d"),
    ]
    (tmp_path / "page.rst").write_text("\n\n".join(parts))
    page = str(tmp_path / "page.rst")

    own = [step.lines[0].command for step in own_steps(page)]
    assert own == ["kvd --config conf/single.yml", "a", "c"]
    assert [step.lines for step in steps(page, "Two")] == [(Line("b"),)]
    assert other_tests(page) == {"tests/other.py"}
    assert named_block(page, "first").lines == (Line("a"),)
    assert stray_commands(page) == ["kvctl get d"]


def test_backslash_continues_a_command_line_in_a_documented_shell_session():
    text = "$ one \\\n  two\nsaid\nmore\n$ three\n"
    assert parse_console_block(text) == (
        Line("one \\\n  two", "said\nmore\n"),
        Line("three"),
    )


@pytest.mark.parametrize(
    ("shown", "said", "same"),
    [
        ("a [b].", "a [b].", True),
        ("a [b].", "a b.", False),
        ("a", "a\nb", False),
        ("a ... c", "a b b c", True),
        ("a ... c", "a\nc", False),
        ("a\n...\nc", "a\nb\nb\nc", True),
        ("a\n...\nc", "a\nc", True),
        ("a\n...\nc", "a\nb", False),
        ('"2026-11-24T16:20:31.5Z"', '"2031-01-02T03:04:05.123456789Z"', True),
        ('"2026-11-24T16:20:31.5Z"', '"yesterday"', False),
        ("id 8e9e05c52164694d", "id cdf818194e3a8c32", True),
        ("id 8e9e05c52164694d", "id df818194e3a8c3z", False),
        ('{"ttl":30,"a":1}', '{"ttl":29,"a":1}', True),
        ('{"ttl":30,"a":1}', '{"ttl":30,"a":2}', False),
    ],
)
def test_wildcards_in_documented_command_output_match_the_actual_output(
    shown, said, same
):
    found = Line("", f"{shown}\n").pattern().fullmatch(f"{said}\n")
    assert (found is not None) == same


@pytest.mark.parametrize(
    "lines",
    [
        [Line("echo a", "b\n")],
        [Line("true", "a\n")],
        [Line("echo a")],
        [Line("false"), Line("true")],
        [Line("false")],
    ],
)
def test_doc_test_runner_detects_unexpected_output_or_exit_status(reader, lines):
    with pytest.raises(AssertionError):
        reader.type(lines)


def test_shell_state_persists_between_the_commands_of_a_documentation_page(reader):
    reader.type([Line("export A=1"), Line("cd conf"), Line("f() { echo f$1; }")])
    reader.type(
        [Line("echo $A; f 2", "1\nf2\n"), Line("ls single.yml", "single.yml\n")]
    )
    reader.type([Line("(exit 4)"), Line("echo $?", "4\n")])


@pytest.mark.parametrize("document", PAGES)
def test_every_documented_command_is_run_by_a_test(document):
    assert stray_commands(document) == []
    for module in other_tests(document):
        beside = "".join(map(Path.read_text, (ROOT / module).parent.glob("*.py")))
        assert (ROOT / module).exists()
        assert Path(document).name in beside


@pytest.mark.parametrize("document", [page for page in PAGES if "/tutorials/" in page])
def test_every_code_block_in_a_tutorial_is_run_by_a_test(document):
    assert unused_code_blocks(document) == []


@pytest.mark.parametrize("document", FOLLOWED)
def test_documented_commands_produce_documented_output(reader, document):
    needs_clients()
    if any(command.startswith("nginx") for _, command in commands(document)):
        require(not missing_tools("nginx"), "nginx")
    reader.follow(own_steps(document))


def test_first_example_of_the_readme_shows_who_made_each_change(reader):
    accounts = """
        kvctl role add root
        for name in root anna bob; do
            kvctl user add $name:secret && kvctl user grant-role $name root
        done
        kvctl auth enable
        kvctl --user anna:secret put /app/limit 100
        kvctl --user bob:secret put /app/limit 1
    """
    (reader.directory / "accounts.sh").write_text(accounts)
    _, _, example = code_blocks(ROOT / "README.rst")[0]
    reader.start("kvd --config conf/single.yml --bcrypt-cost 4")
    reader.wait_ready()
    reader.type([Line("sh -e accounts.sh", "...\n")])
    reader.type([Line("export KVCTL_USER=anna:secret"), *parse_console_block(example)])


def test_site_acts_as_each_of_its_users_at_a_remote_member(reader):
    needs_clients()
    reader.follow(steps("tests/integration/manual/site_users.rst"))


@pytest.mark.exhaustive
def test_migration_guide_works_with_etcd_3_5(reader, newer_etcd):
    needs_clients()
    reader.environment["PATH"] = f"{newer_etcd}:{reader.environment['PATH']}"
    reader.terminal.type(f"PATH={newer_etcd}:$PATH")
    reader.follow(steps("docs/operations/live-migration.rst"))
    reader.type(
        [Line("curl -s http://127.0.0.1:2379/version", '{"etcdserver":"3.5...\n')]
    )


def test_guide_to_v2_accounts_works_with_etcdctl_instead_of_kvctl(reader):
    needs_clients()
    replaced = 0
    for step in steps("docs/operations/v2-accounts.rst"):
        if isinstance(step, Commands):
            with_timeout = "etcdctl --timeout 60s"  # the default is 1 s
            replaced += sum(each.command.startswith("kvctl ") for each in step.lines)
            lines = (
                attrs.evolve(
                    each, command=re.sub(r"^kvctl\b", with_timeout, each.command)
                )
                for each in step.lines
            )
            step = attrs.evolve(step, lines=tuple(lines))  # noqa: PLW2901
        reader.do(step)
    assert replaced > 2


def test_single_member_example_can_be_restarted_and_removes_its_pid_file(reader):
    """``twistd -n kvd --config conf/single.yml``, with a PID file."""
    for _ in range(2):
        running = reader.start("twistd -n kvd --config conf/single.yml")
        reader.wait_ready()
        assert (reader.directory / "twistd.pid").exists()
        assert reader.end_one(running) == 0
        assert not (reader.directory / "twistd.pid").exists()


def test_make_run_prints_and_runs_the_twistd_command_of_the_quick_start(reader):
    command = "twistd -n --pidfile= kvd --config conf/single.yml --ui edit"
    for page in (ROOT / "README.rst", DOCS / "tutorials/quick-start.rst"):
        assert command in page.read_text()

    running = reader.start("make run")
    reader.wait_ready()

    assert f".venv/bin/{command}\n" in running.output()
    assert "KvdService#info] ready to serve" in running.output()
    assert not (reader.directory / "twistd.pid").exists()


def test_make_run_keeps_the_data_of_a_default_member_and_of_a_killed_run(reader):
    reader.start(
        "kvd --listen-client-urls http://127.0.0.1:2379"
        " --advertise-client-urls http://localhost:2379"
        " --listen-peer-urls http://127.0.0.1:2380"
    )
    reader.wait_ready()
    reader.type([Line("kvctl put greeting hello", "OK\n")])
    reader.stop()

    for _ in range(2):
        reader.start("make run")
        reader.wait_ready()
        reader.type([Line("kvctl get greeting", "greeting\nhello\n")])
        reader.end("make run", signal.SIGKILL)
