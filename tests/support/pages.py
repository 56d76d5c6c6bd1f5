"""
Parses documentation pages into steps that tests can execute.

The commands of a ``console`` block run one by one in the same shell, and each must
produce the output shown below it (see ``Line``). A ``code-block`` with a caption is
saved as a file. Comments before a block give further instructions:

``.. test: servers``
    Run each line in the background, and wait until all members are ready to serve.
``.. test: runs``
    Run each line in the background, and wait for the output shown.
``.. test: begins``
    Run each line in the background, and wait for the first line of its output. The
    rest is checked later.
``.. test: waits``
    Run a watch in the background. Its output is checked later.
``.. test: file NAME``
    Save the block as a file. The README uses this, because hosting platforms do not
    accept Sphinx's captions.
``.. test: seen WORD``
    Wait for the output of the background command that contains WORD. No block follows.
``.. test: ended WORD``, ``.. test: killed WORD``
    Send Ctrl-C or ``kill -9`` to the background commands that contain WORD, or to all
    of them if WORD is omitted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import attrs
from docutils import nodes
from docutils.core import publish_doctree
from docutils.parsers.rst import Directive, directives

ROOT = Path(__file__).parent.parent.parent

_LONG = "measures, for minutes"
# Documented commands that no test runs, each with the reason.
NOT_TYPED: dict[tuple[str, str], str] = {
    ("docs/reference/performance.rst", "make soak"): _LONG,
    (
        "docs/reference/performance.rst",
        ".venv/bin/python -m bench soak --minutes 5 --seed 7",
    ): _LONG,
    (
        "docs/operations/cluster-setup.rst",
        (
            "kvd --name infra0 --discovery-srv example.com "
            "--initial-advertise-peer-urls http://infra0.example.com:2380 ..."
        ),
    ): "example.com has no such records; test_partitions.py has a name server",
    (
        "docs/operations/cluster-setup.rst",
        (
            "etcdctl --endpoints http://10.0.0.9:2379 "
            "put /_etcd/registry/my-cluster-2/_config/size 3"
        ),
    ): "uses an example address",
    (
        "docs/operations/cluster-setup.rst",
        (
            "kvd --discovery-endpoints http://10.0.0.9:2379 "
            "--discovery-token my-cluster-2 ..."
        ),
    ): "uses an example address",
    (
        "docs/operations/kubernetes-datastore.rst",
        "kvctl move --only 3 \\",
    ): "needs a Kubernetes cluster",
    (
        "docs/operations/upgrades.rst",
        "kvctl cluster-health",
    ): "after an upgrade by two packages",
    **{
        ("docs/operations/installation.rst", command): "as in the Dockerfile, which is"
        for command in (
            "make compiled PYTHON=/usr/bin/python3",
            "/usr/bin/python3 -m venv /opt/kvd",
            "/opt/kvd/bin/pip install -c constraints.txt build/compiled/wheel/*.whl",
        )
    },
    ("docs/reference/performance.rst", "make bench"): _LONG,
    (
        "docs/reference/performance.rst",
        'make bench ETCD="/usr/bin /opt/etcd-3.5"',
    ): _LONG,
    ("docs/reference/performance.rst", "make bench LARGE=yes"): _LONG,
    **{
        (
            "docs/reference/performance.rst",
            f"make bench BENCHMARK=/opt/etcd/benchmark{flags}",
        ): _LONG
        for flags in (
            "",
            ' FLAGS="--quick"',
            ' FLAGS="--only watch --members 1 --rounds 5"',
        )
    },
    (
        "docs/operations/read-replicas.rst",
        "kvctl member add --read-replica replica-1 http://replica-1.example.com:2380",
    ): "uses an example address; test_learners.py runs it with a real one",
    ("docs/reference/performance.rst", "make bench-check"): _LONG,
    (
        "docs/reference/performance.rst",
        ".venv/bin/python -m bench growth --build build/compiled",
    ): _LONG,
    (
        "docs/reference/performance.rst",
        ".venv/bin/python -m bench instructions --write",
    ): _LONG,
    ("docs/reference/performance.rst", ".venv/bin/python -m bench run --quick"): _LONG,
    (
        "docs/reference/performance.rst",
        '.venv/bin/python -m bench run --only "put, 64|failover" --rounds 5',
    ): _LONG,
    (
        "docs/reference/performance.rst",
        ".venv/bin/pip install -e '.[chart]'",
    ): "needs the network",
    (
        "docs/reference/performance.rst",
        ".venv/bin/python -m bench publish",
    ): "rewrites the manual; tests/bench/test_report.py checks the result",
    (
        "docs/reference/performance.rst",
        ".venv/bin/python -m bench run --subject etcd",
    ): _LONG,
}

_COMMAND = re.compile(
    r"(\$ )?(sudo |exec )?(\S*/)?"
    r"(curl|etcdctl|kvctl|kvd (-|backup)|twistd|make|python3?|pip|pytest|trial) ?"
)
# Pairs of a pattern in the documented output and the regex that it stands for.
_WILDCARDS = (
    (r"\.\.\.", r".*"),
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z", r"[-0-9T:.]+Z"),
    (r"\b[0-9a-f]{16}\b", r"[0-9a-f]{12,16}"),
    (r"ttl\":\d+", r"ttl\":\d+"),
    (r"TTL: \d+", r"TTL: \d+"),
)
_ANY_WILD = re.compile("|".join(f"({shown})" for shown, _ in _WILDCARDS))


@attrs.frozen
class Line:
    """
    A documented command and its expected output.

    In the output, ``...`` matches anything within a line, or any number of lines if it
    stands alone. Timestamps, IDs and remaining TTLs match any value of the same form.
    """

    command: str
    shown: str = ""

    def pattern(self) -> re.Pattern[str]:
        return re.compile("".join(map(_pattern, self.shown.splitlines())))


def _pattern(line: str) -> str:
    if line.strip() == "...":
        return r"(?:.*\n)*?"
    parts = []
    end = 0
    for wild in _ANY_WILD.finditer(line.rstrip()):
        assert wild.lastindex is not None
        parts += [
            re.escape(line[end : wild.start()]),
            _WILDCARDS[wild.lastindex - 1][1],
        ]
        end = wild.end()
    return "".join([*parts, re.escape(line[end:].rstrip()), r"\n"])


@attrs.frozen
class Commands:
    """A console block. ``how`` is ``typed``, or the word of its ``test`` comment."""

    chapter: str
    how: str
    lines: tuple[Line, ...]


@attrs.frozen
class File:
    """A code block that is saved as a file."""

    chapter: str
    name: str
    text: str


@attrs.frozen
class ProcessAction:
    """
    An action (seen, ended or killed) on the background commands that contain ``word``.
    """

    chapter: str
    how: str
    word: str


Step = Commands | File | ProcessAction


class _Code(Directive):
    """The code-block directive of Sphinx, without Sphinx."""

    has_content = True
    optional_arguments = 1
    option_spec = {
        "caption": directives.unchanged,
        "emphasize-lines": directives.unchanged,
    }

    def run(self) -> list[nodes.Node]:
        text = "\n".join(self.content)
        block = nodes.literal_block(text, text)
        block["language"] = (self.arguments or [""])[0]
        block["caption"] = self.options.get("caption", "")
        return [block]


directives.register_directive("code-block", _Code)


def parse_console_block(text: str) -> tuple[Line, ...]:
    """
    Parse a console block into commands and output, joining backslash continuations.
    """
    found: list[Line] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            found.append(Line(line[2:]))
        elif not found[-1].shown and found[-1].command.endswith("\\"):
            found[-1] = Line(f"{found[-1].command}\n{line}")
        else:
            found[-1] = attrs.evolve(found[-1], shown=f"{found[-1].shown}{line}\n")
    return tuple(found)


@cache
def _parse(text: str) -> nodes.document:
    return publish_doctree(
        text,
        settings_overrides={
            "doctitle_xform": False,
            # Ignore errors about Sphinx-only markup, which the docs build checks.
            "report_level": 5,
            "halt_level": 5,
        },
    )


def _blocks(document: str) -> Iterator[tuple[str, nodes.comment | nodes.literal_block]]:
    """Yield a page's comments and code blocks, each with its chapter title."""
    tree = _parse((ROOT / document).read_text(encoding="utf-8"))
    for node in tree.findall(
        lambda node: isinstance(node, nodes.comment | nodes.literal_block)
    ):
        sections = []
        above = node.parent
        while above is not None:
            if isinstance(above, nodes.section):
                sections.append(above[0].astext())
            above = above.parent
        yield (sections[-2] if len(sections) > 1 else ""), node


def code_blocks(document: str | Path) -> list[tuple[str, str, str]]:
    """The language, caption and text of each code block of a page."""
    return [
        (node.get("language", ""), node.get("caption", ""), f"{node.astext()}\n")
        for _, node in _blocks(str(document))
        if isinstance(node, nodes.literal_block)
    ]


def _all_steps(document: str) -> Iterator[Step]:
    how = "typed"
    file_name = ""
    for chapter, node in _blocks(document):
        if isinstance(node, nodes.comment):
            kind, _, rest = node.astext().partition(": ")
            word, _, argument = rest.partition(" ")
            if kind != "test":
                continue
            if word in {"seen", "ended", "killed"}:
                yield ProcessAction(chapter, word, argument)
            elif word == "file":
                file_name = argument
            else:
                assert word in {"servers", "runs", "begins", "waits"}, (document, rest)
                how = word
        elif name := node.get("caption") or file_name:
            yield File(chapter, name, f"{node.astext()}\n")
            file_name = ""
        elif node.get("language") == "console":
            yield Commands(chapter, how, parse_console_block(node.astext()))
            how = "typed"
    assert how == "typed", f"{document}: no block follows {how}"


def steps(document: str, chapter: str = "") -> list[Step]:
    """The steps of a page, or of one chapter of it."""
    found: list[Step] = []
    for step in _all_steps(document):
        if chapter and step.chapter != chapter:
            continue
        if isinstance(step, Commands):
            lines = (
                line for line in step.lines if (document, line.command) not in NOT_TYPED
            )
            step = attrs.evolve(step, lines=tuple(lines))  # noqa: PLW2901
        found.append(step)
    return found


def commands(document: str) -> list[tuple[str, str]]:
    """Every command of a page, each with its chapter."""
    return [
        (step.chapter, line.command)
        for step in _all_steps(document)
        if isinstance(step, Commands)
        for line in step.lines
    ]


def stray_commands(document: str) -> list[str]:
    """Return lines that look like commands but are outside ``console`` blocks."""
    return [
        line
        for _, node in _blocks(document)
        if isinstance(node, nodes.literal_block)
        and node.get("language") != "console"
        and not node.get("caption")
        for line in node.astext().splitlines()
        if _COMMAND.match(line)
    ]


def unused_code_blocks(document: str) -> list[str]:
    """Return the code blocks that are neither commands nor files used by one."""
    words = {word for _, command in commands(document) for word in command.split()}
    return [
        node.astext()
        for _, node in _blocks(document)
        if isinstance(node, nodes.literal_block)
        and node.get("language") != "console"
        and not isinstance(node.parent, nodes.system_message)  # a Sphinx directive
        and node.get("caption") not in words
    ]
