"""
``kvctl completion``: scripts for shells, and the candidates that these ask kvctl for.

A script runs ``kvctl completion candidates -- WORD...``, with the words of the line behind the
program's name; the last of them is to be completed. Each candidate is a line, perhaps with a tab
and an explanation behind it. The line ``:file`` alone leaves it to the shell to find files.
"""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl import program
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.program import root_command
from kvd.cli.kvctl.streams import Streams
from kvd.cli.kvctl.table import HELP_FLAG

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

_COMPLETE_FILES: Final = ":file"
_FILE_PLACEHOLDERS: Final = ("file", "directory", "<file>", "[directory]")
"""Placeholders of help that stand for the name of a file."""
SHELLS: Final = {
    # Keys are names that other users chose: no shell may see one before it is quoted.
    "bash": r"""# kvctl completion bash: source <(kvctl completion bash)
_kvctl() {
  # COMP_WORDS is cut at colons and equal signs, of which URLs have some.
  local line="${COMP_LINE:0:COMP_POINT}" cut found
  local -a typed=()
  COMPREPLY=()
  read -ra typed <<< "$line"
  if [[ $line == *[[:space:]] ]]; then typed+=(""); fi
  # What bash takes for the word begins behind the last of these.
  cut="${typed[-1]%"${typed[-1]##*[:=]}"}"
  while IFS=$'\t' read -r found _; do
    if [[ $found == :file ]]; then compopt -o default; return; fi
    printf -v found %q "${found#"$cut"}"
    COMPREPLY+=("$found")
  done < <(command "${typed[0]}" completion candidates -- "${typed[@]:1}" \
    2>/dev/null </dev/null)
  if [[ ${#COMPREPLY[@]} == 1 && ${COMPREPLY[0]} == */ ]]; then compopt -o nospace; fi
}

complete -F _kvctl kvctl
""",
    "zsh": r"""#compdef kvctl
# kvctl completion zsh: source <(kvctl completion zsh)
_kvctl() {
  local -a found
  found=("${(@f)$(command "${words[1]}" completion candidates -- \
    "${(@Q)words[2,CURRENT]}" 2>/dev/null </dev/null)}")
  if [[ ${found[1]} == :file ]]; then _files; return; fi
  found=("${(@)found%%$'\t'*}")
  compadd -S '' -- "${(@M)found:#/*/}"
  compadd -- "${(@)${(@)found:#/*/}:#}"
}

if [[ ${funcstack[1]} == _kvctl ]]; then
  _kvctl "$@"
else
  compdef _kvctl kvctl
fi
""",
    "fish": r"""# kvctl completion fish: source (kvctl completion fish | psub)
function __kvctl
    set -l current (commandline -ct)
    set -l found (command kvctl completion candidates -- \
        (commandline -opc)[2..-1] "$current" 2>/dev/null </dev/null)
    if test "$found" = :file
        __fish_complete_path "$current"
    else
        string join \n -- $found
    end
end

complete -c kvctl -f -a '(__kvctl)'
""",
}


def run(context: Context) -> None:
    """Print the script of the given shell, or candidates for a script."""
    if context.args[:1] == ("candidates",) and len(context.args) > 1:
        context.print_lines(*candidates(context, context.args[1:]))
        return
    if len(context.args) != 1 or context.args[0] not in SHELLS:
        raise CommandError(f"completion: expected one of {', '.join(SHELLS)}")
    context.streams.out.write(SHELLS[context.args[0]])


def candidates(context: Context, words: Sequence[str]) -> Iterator[str]:
    """
    Complete the last word: a line for each word that it may become.

    :param words: words of the line, without the program's name.
    """
    *before, current = words
    api = context.text("api")
    for flag, word in pairwise(before):
        api = word if flag == "--api" else api
    top = command = root_command(api)
    # The program's own flags, which are also used to ask the cluster for keys.
    global_flags: list[str] = []
    placeholder = ""  # of the flag whose value comes next
    has_argument = False
    for word in before:
        below = [
            candidate for candidate in command.subcommands if candidate.is_named(word)
        ]
        if below and not placeholder:
            command = below[0]
            continue
        if command is top:
            global_flags.append(word)
        if placeholder:
            placeholder = ""
        elif word.startswith("-"):
            placeholder = next(
                (
                    flag.placeholder
                    for flag in command.flags
                    if word in flag.dashed_names
                ),
                "",
            )
        else:
            has_argument = True
    argument = "" if has_argument else command.arguments.split(" ")[0]
    if placeholder:
        found = [_COMPLETE_FILES] if placeholder in _FILE_PLACEHOLDERS else []
    elif current.startswith("-"):
        flags = dict.fromkeys((*command.flags, HELP_FLAG))
        found = [f"{name}\t{flag.help}" for flag in flags for name in flag.dashed_names]
    elif not has_argument and (command.subcommands or command.name == "help"):
        group = command if command.subcommands else top
        found = [
            f"{candidate.name}\t{candidate.help}" for candidate in group.subcommands
        ]
    elif argument in {"<key>", "[key]"}:
        found = _complete_keys(current, global_flags, context.environ)
    elif argument.startswith(_FILE_PLACEHOLDERS):
        found = [_COMPLETE_FILES]
    else:
        found = argument[1:-1].split("|") if "|" in argument else []
    return (
        candidate
        for candidate in found
        if candidate.startswith((current, _COMPLETE_FILES))
    )


def _complete_keys(
    current: str, flags: Sequence[str], environ: Mapping[str, str]
) -> list[str]:
    """
    The keys beside the one that is typed.

    :param flags: flags of the program, which say what cluster has them.
    """
    parent = current.rpartition("/")[0] or "/"
    short_timeouts = ("--timeout", "500ms", "--total-timeout", "1s")
    listed = io.StringIO()
    streams = Streams(io.BytesIO(), listed, io.StringIO())
    program.run([*flags, *short_timeouts, "ls", "-p", "--", parent], environ, streams)
    return [key for key in listed.getvalue().splitlines() if key[:1] == "/"]
