"""
Parses documentation pages into steps that tests can execute.

The commands of a ``console`` block run one by one in the same shell, and each must
produce the output shown below it (see ``Line``). A ``code-block`` with a caption is
saved as a file. ``test_pages.py`` runs every page outside ``docs/design`` in this way.
Comments before a block give further instructions:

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
``.. test: name NAME``
    Name the block, so that a test can get it with ``named_block()``.
``.. test: not-run REASON``
    No test runs the block.

No block has to follow these comments:

``.. test: member``, ``.. test: cluster``
    Start the member of ``conf/single.yml``, or the three of ``conf/cluster``.
``.. test: elsewhere PATH``
    The test module PATH runs the rest of this chapter instead of ``test_pages.py``.
    Before the first chapter, this applies to the whole page.
``.. test: seen WORD``
    Wait for the output of the background command that contains WORD.
``.. test: ended WORD``, ``.. test: killed WORD``
    Send Ctrl-C or ``kill -9`` to the background commands that contain WORD, or to all
    of them if WORD is omitted.
"""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import attrs
from docutils import nodes
from docutils.core import publish_doctree
from docutils.parsers.rst import Directive, directives

ROOT = Path(__file__).parent.parent.parent

_IN_BACKGROUND = ("servers", "runs", "begins", "waits")
_WITH_ARGUMENT = ("file", "name", "not-run")
# The members that a page starts without showing it.
_HIDDEN_SERVERS = {
    "member": ["kvd --config conf/single.yml"],
    "cluster": [f"kvd --config conf/cluster/etcd-{n}.yml" for n in (1, 2, 3)],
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
    tree = _parse((ROOT / document).read_text())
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


@attrs.frozen
class _Marked:
    """
    A code block or a hidden step, with what the ``test`` comments say about it.

    :ivar step: None for a block that is only shown.
    :ivar elsewhere: the test module that runs the step instead of ``test_pages.py``.
    """

    step: Step | None
    block: nodes.literal_block | None = None
    name: str = ""
    elsewhere: str = ""


def _hidden_step(chapter: str, word: str, argument: str) -> Step | None:
    if word in _HIDDEN_SERVERS:
        return Commands(chapter, "servers", tuple(map(Line, _HIDDEN_SERVERS[word])))
    if word in {"seen", "ended", "killed"}:
        return ProcessAction(chapter, word, argument)
    return None


def _block_step(
    chapter: str, block: nodes.literal_block, marks: dict[str, str]
) -> Step | None:
    if name := block.get("caption") or marks.get("file"):
        return File(chapter, name, f"{block.astext()}\n")
    if block.get("language") != "console":
        return None
    how = next((word for word in _IN_BACKGROUND if word in marks), "typed")
    return Commands(chapter, how, parse_console_block(block.astext()))


def _marked(document: str) -> Iterator[_Marked]:
    """Yield a page's hidden steps and code blocks, except those that are not run."""
    marks: dict[str, str] = {}
    other_tests: dict[str, str] = {}
    for chapter, node in _blocks(document):
        elsewhere = other_tests.get(chapter) or other_tests.get("", "")
        if isinstance(node, nodes.literal_block):
            if isinstance(node.parent, nodes.system_message):
                continue  # a directive that only Sphinx knows
            if "not-run" not in marks:
                step = _block_step(chapter, node, marks)
                yield _Marked(step, node, marks.get("name", ""), elsewhere)
            marks = {}
        elif node.astext().startswith("test: "):
            word, _, argument = node.astext().removeprefix("test: ").partition(" ")
            if step := _hidden_step(chapter, word, argument):
                yield _Marked(step, elsewhere=elsewhere)
            elif word == "elsewhere":
                other_tests[chapter] = argument
            else:
                assert word in {*_IN_BACKGROUND, *_WITH_ARGUMENT}, (document, word)
                assert argument or word in _IN_BACKGROUND, (document, word)
                marks[word] = argument
    assert not marks, f"{document}: no block follows {', '.join(marks)}"


def steps(document: str, chapter: str = "") -> list[Step]:
    """The steps of a page, or of one chapter of it."""
    found = (marked.step for marked in _marked(document) if marked.step)
    return [step for step in found if chapter in {"", step.chapter}]


def own_steps(document: str) -> list[Step]:
    """The steps of a page that are not left to another test module."""
    return [
        marked.step
        for marked in _marked(document)
        if marked.step and not marked.elsewhere
    ]


def other_tests(document: str) -> set[str]:
    """The test modules to which a page leaves some of its blocks."""
    return {marked.elsewhere for marked in _marked(document) if marked.elsewhere}


def named_block(document: str, name: str) -> Commands | File:
    """
    The block after ``.. test: name NAME``.

    A block without commands or a caption is returned as a file with that name.
    """
    found = [marked for marked in _marked(document) if marked.name == name]
    assert len(found) == 1, f"{document} has {len(found)} blocks named {name}"
    step, block = found[0].step, found[0].block
    assert block is not None
    assert not isinstance(step, ProcessAction)
    return step or File("", name, f"{block.astext()}\n")


def commands(document: str) -> list[tuple[str, str]]:
    """Every command of a page that a test runs, each with its chapter."""
    return [
        (step.chapter, line.command)
        for step in steps(document)
        if isinstance(step, Commands)
        for line in step.lines
    ]


def stray_commands(document: str) -> list[str]:
    """Return lines that look like commands but are outside ``console`` blocks."""
    return [
        line
        for marked in _marked(document)
        if marked.block is not None and marked.step is None
        for line in marked.block.astext().splitlines()
        if _COMMAND.match(line)
    ]


def unused_code_blocks(document: str) -> list[str]:
    """Return the code blocks that are neither commands nor files used by one."""
    words = {word for _, command in commands(document) for word in command.split()}
    return [
        marked.block.astext()
        for marked in _marked(document)
        if marked.block is not None
        and not isinstance(marked.step, Commands)
        and not marked.name
        and marked.block.get("caption") not in words
    ]
