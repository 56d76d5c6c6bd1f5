"""
``kvctl completion``: shell completion scripts, and the candidates that they request.

A script runs ``kvctl completion candidates -- WORD...`` with the words that follow the
program name. The last word is the one to complete. kvctl prints one candidate per line,
optionally followed by a tab and a description. The single line ``:file`` tells the
shell to complete file names itself.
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
"""The argument names in help text for which the shell should complete file names."""
SHELLS: Final = {
    # Key names offered as completions are untrusted, so the completion scripts must
    # quote them before the shell evaluates them.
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
    """Print a shell's completion script, or the candidates that a script requests."""
    if context.args[:1] == ("candidates",) and len(context.args) > 1:
        context.print_lines(*candidates(context, context.args[1:]))
        return
    if len(context.args) != 1 or context.args[0] not in SHELLS:
        raise CommandError(f"completion: expected one of {', '.join(SHELLS)}")
    context.streams.out.write(SHELLS[context.args[0]])


def candidates(context: Context, words: Sequence[str]) -> Iterator[str]:
    """
    Yield one line for each possible completion of the last word.

    :param words: the command line without the program name.
    """
    *before, current = words
    api = context.string_flag("api")
    for flag, word in pairwise(before):
        api = word if flag == "--api" else api
    top = command = root_command(api)
    # The global flags typed so far, such as --endpoints. They are needed to fetch key
    # names from the cluster.
    global_flags: list[str] = []
    # If the next word is a flag's value, this is the value's name in the help text,
    # such as "file".
    placeholder = ""
    has_argument = False
    for word in before:
        if (below := command.find(word)) and not placeholder:
            command = below
            continue
        if command is top:
            global_flags.append(word)
        if placeholder:
            placeholder = ""
        elif word.startswith("-"):
            named = [flag for flag in command.flags if word in flag.dashed_names]
            placeholder = named[0].placeholder if named else ""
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
        found = [f"{sub.name}\t{sub.help}" for sub in group.subcommands]
    elif argument in {"<key>", "[key]"}:
        found = _complete_keys(current, global_flags, context.environ)
    elif argument.startswith(_FILE_PLACEHOLDERS):
        found = [_COMPLETE_FILES]
    else:
        found = argument[1:-1].split("|") if "|" in argument else []
    return (word for word in found if word.startswith((current, _COMPLETE_FILES)))


def _complete_keys(
    current: str, flags: Sequence[str], environ: Mapping[str, str]
) -> list[str]:
    """
    List the keys in the directory of a partially typed key.

    :param flags: the global flags, which select the cluster.
    """
    parent = current.rpartition("/")[0] or "/"
    short_timeouts = ("--timeout", "500ms", "--total-timeout", "1s")
    listed = io.StringIO()
    streams = Streams(io.BytesIO(), listed, io.StringIO())
    program.run([*flags, *short_timeouts, "ls", "-p", "--", parent], environ, streams)
    return [key for key in listed.getvalue().splitlines() if key[:1] == "/"]
