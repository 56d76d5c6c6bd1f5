"""
``kvctl completion``: shell completion scripts, and the candidates that they request.

A script runs ``kvctl completion candidates -- WORD...`` with the words that follow the
program name. The last word is the one to complete. kvctl prints one candidate per line,
optionally followed by a tab and a description. The single line ``:file`` tells the
shell to complete file names itself.

click finds the candidates. Its own scripts are not used, because in bash they insert
untrusted key names without quoting, and split URLs at their colons.
"""

import io
from collections.abc import Mapping
from functools import partial
from typing import Final

import click
from click.shell_completion import ShellComplete

from kvd.cli.kvctl import program
from kvd.cli.kvctl.command import Context, option_values
from kvd.cli.kvctl.flags import GLOBAL_OPTIONS
from kvd.cli.kvctl.streams import Streams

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


def print_script(context: Context) -> None:
    """Print a shell's completion script."""
    context.streams.out.write(SHELLS[context.path[-1]])


def print_candidates(context: Context) -> None:
    """Print one line for each possible completion of the last argument."""
    *before, current = context.args
    settings = {"obj": partial(_list_keys, context.environ)}
    completer = ShellComplete(program.Program(context.environ), settings, "kvctl", "")
    words = [word for word in before if word != "help"]
    try:
        items = completer.get_completions(words, current)
    except click.UsageError:
        return
    for item in items:
        line = f"{item.value}\t{item.help}" if item.help else item.value
        context.print_lines(line if item.type == "plain" else ":file")


def _list_keys(environ: Mapping[str, str], ctx: click.Context, typed: str) -> list[str]:
    """List the keys that complete ``typed``, in the cluster that the options name."""
    values = option_values(ctx)
    values |= {"timeout": "500ms", "total-timeout": "1s", "output": "simple"}
    names = ("api", *(option.opts[0].lstrip("-") for option in GLOBAL_OPTIONS))
    options = [f"--{name}={values[name]}" for name in names if values[name]]
    parent = typed.rpartition("/")[0] or "/"
    listed = io.StringIO()
    streams = Streams(io.BytesIO(), listed, io.StringIO())
    local = ["--local"] if values["api"] == "2" else []
    program.run([*options, "ls", "-p", *local, "--", parent], environ, streams)
    keys = listed.getvalue().splitlines()
    return [key for key in keys if key.startswith(typed or "/")]
