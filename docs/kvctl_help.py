"""A Sphinx extension that generates kvctl's command reference from its help."""

import inspect
import re
from typing import TYPE_CHECKING

import click
from docutils import nodes
from docutils.parsers.rst import Directive

from kvd.cli.kvctl.commands import table
from kvd.cli.kvctl.commands.v2 import table as v2_table
from kvd.cli.kvctl.commands.v3 import table as v3_table
from kvd.cli.kvctl.program import Program

if TYPE_CHECKING:  # make test loads this module without Sphinx.
    from sphinx.application import Sphinx

COMMANDS = {
    "v3": ("kvctl", v3_table.COMMANDS),
    "shared": ("kvctl", table.COMMANDS),
    "v2": ("kvctl --api 2", v2_table.COMMANDS),
}
# Flags, variables and field names. Sphinx would change their dashes and quotes.
CODE = re.compile(r'((?<![\w-])--?[a-zA-Z][\w-]*|--|"\$1"|\b\w+_\w+)')


def paragraph(text: str) -> nodes.paragraph:
    node = nodes.paragraph()
    for position, part in enumerate(CODE.split(" ".join(text.split()))):
        node += nodes.literal(text=part) if position % 2 else nodes.Text(part)
    return node


def describe_options(
    command: click.Command, context: click.Context
) -> list[nodes.Node]:
    """Return a definition list of a command's own options, if it has any."""
    items = []
    for option in command.params:
        if isinstance(option, click.Option):
            names, description = option.get_help_record(context)
            term = nodes.term("", "", nodes.literal(text=names))
            definition = nodes.definition("", paragraph(description))
            items.append(nodes.definition_list_item("", term, definition))
    return [nodes.definition_list("", *items)] if items else []


def describe_command(command: click.Command, path: str) -> list[nodes.Node]:
    """Return the nodes of a command's help, followed by those of its subcommands."""
    context = click.Context(command)
    children = [it for it in getattr(command, "commands", {}).values() if not it.hidden]
    described = [paragraph(command.help)]
    if not children:
        usage = " ".join([path, *command.collect_usage_pieces(context)])
        described.insert(0, nodes.literal_block(usage, usage, language="text"))
        described += describe_options(command, context)
    if command.epilog:
        described += map(paragraph, inspect.cleandoc(command.epilog).split("\n\n"))
    for child in children:
        described += describe_command(child, f"{path} {child.name}")
    return described


def describe(part: str) -> list[nodes.Node]:
    """Return the global ``flags``, or a section for each of a part's ``COMMANDS``."""
    if part == "flags":
        program = Program({})
        return describe_options(program, click.Context(program))
    prefix, commands = COMMANDS[part]
    sections = []
    for command in sorted(commands, key=lambda command: command.name):
        path = f"{prefix} {command.name}"
        title = nodes.title("", "", nodes.literal(text=path))
        body = describe_command(command, path)
        sections.append(nodes.section("", title, *body, ids=[nodes.make_id(path)]))
    return sections


class KvctlHelp(Directive):
    """``.. kvctl-help:: PART`` inserts the result of :func:`describe`."""

    required_arguments = 1

    def run(self) -> list[nodes.Node]:
        # An incremental build repeats this page, because any module may change it.
        self.state.document.settings.env.note_reread()
        return describe(self.arguments[0])


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_directive("kvctl-help", KvctlHelp)
    return {"parallel_read_safe": True}
