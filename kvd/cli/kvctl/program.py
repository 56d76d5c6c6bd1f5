"""Runs kvctl: finds the command, runs it and sets the exit status."""

from __future__ import annotations

import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NoReturn

from kvd import __version__
from kvd.cli.kvctl.command import Command, Context, format_help
from kvd.cli.kvctl.documents import to_command_error
from kvd.cli.kvctl.errors import (
    BAD_ARGUMENTS,
    V2_DISABLED_HINT,
    ClusterError,
    CommandError,
)
from kvd.cli.kvctl.flags import GLOBAL_FLAGS, FlagValue, move_flags_to_front, parse
from kvd.cli.kvctl.streams import Streams, process_streams
from kvd.cli.kvctl.table import HELP, HELP_FLAG, PROGRAM

if TYPE_CHECKING:
    from kvd.cli.kvctl.cluster import Cluster

NO_SUCH_COMMAND = 3
INTERRUPTED = 128 + signal.SIGINT
PIPE_CLOSED = 128 + signal.SIGPIPE
_ONLY_ETCDCTL: Final = (
    "alarm compaction defrag elect endpoint lock make-mirror migrate move-leader "
    "snapshot txn"
)
_NAMES_IN_V3: Final = {"set": "put", "rm": "del"}


def main() -> None:
    """
    Run kvctl as a process and exit with the command's status.

    The first SIGINT lets the command clean up, and a second one exits immediately.
    Neither prints a message.
    """
    before = signal.getsignal(signal.SIGINT)
    try:
        if before is signal.SIG_DFL:
            signal.signal(signal.SIGINT, _on_first_sigint)
        status = _run_as_process()
        signal.signal(signal.SIGINT, before)
    except KeyboardInterrupt:
        status = INTERRUPTED
    raise SystemExit(status)


def _on_first_sigint(number: int, _frame: object) -> NoReturn:
    signal.signal(number, signal.SIG_DFL)
    raise KeyboardInterrupt


def _run_as_process() -> int:
    streams = process_streams()
    try:
        status = run(sys.argv[1:], os.environ, streams)
        streams.out.flush()
    except OSError as error:
        status = _handle_write_error(streams, error)
    if status == PIPE_CLOSED:
        # The reader has closed the pipe. Die from SIGPIPE like other Unix tools, before
        # the interpreter tries to flush the remaining output.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.kill(os.getpid(), signal.SIGPIPE)
    return status


def _handle_write_error(streams: Streams, error: OSError) -> int:
    """Report a failure to write to standard output, and return the exit status."""
    if isinstance(error, BrokenPipeError):
        return PIPE_CLOSED
    streams.err.write(f"Error:  {error.strerror}\n")
    nowhere = os.open(os.devnull, os.O_WRONLY)
    # Redirect stdout to /dev/null, or Python's flush at exit would fail again.
    os.dup2(nowhere, streams.out.fileno())
    os.close(nowhere)
    return BAD_ARGUMENTS


def run(argv: Sequence[str], environ: Mapping[str, str], streams: Streams) -> int:
    """
    Parse a kvctl command line and run the command.

    :param argv: the arguments without the program name.
    :return: the exit status: 0 success, 1 bad arguments, 2 no connection, 3 unknown
        command, 4 rejected by the cluster, 5 unhealthy, 130 interrupted, 141 broken
        pipe.
    :raises OSError: if the output cannot be written.
    """
    return _run_and_report_errors(lambda: _run(argv, environ, streams), streams)


def run_kvd_subcommand(
    command: Command, words: Sequence[str], streams: Streams | None = None
) -> int:
    """
    Run a subcommand of ``kvd``, such as ``kvd backup``. See :func:`run`.

    :param streams: defaults to the process's standard streams.
    """
    own = streams or process_streams()
    path = [command._replace(name=f"kvd {command.name}")]
    flags = (*command.flags, HELP_FLAG)

    def parse_and_run() -> int:
        values, args = parse(flags, move_flags_to_front(flags, words, strictly=True))
        if values["help"] or command.run is None:
            own.out.write(format_help(path))
            return 0
        return command.run(Context(path, args, values, own, {}, _connect)) or 0

    return _run_and_report_errors(parse_and_run, own)


def _connect(context: Context, sync: bool) -> Cluster:
    from kvd.cli.kvctl.cluster_access import connect  # noqa: PLC0415 -- lazy import

    return connect(context, sync=sync)


def _run_and_report_errors(run: Callable[[], int], streams: Streams) -> int:
    """Call ``run``, print any command error, and return the exit status."""
    try:
        return run()
    except (CommandError, ClusterError) as error:
        failure = error if isinstance(error, CommandError) else to_command_error(error)
        streams.warn(failure.text)
        # etcdctl's message for a disabled v2 API is misleading, also in a script's log.
        if failure.hint == V2_DISABLED_HINT or (failure.hint and streams.err.isatty()):
            streams.warn(f"hint: {failure.hint}")
        return failure.status
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        return PIPE_CLOSED


def _run(argv: Sequence[str], environ: Mapping[str, str], streams: Streams) -> int:
    path = [PROGRAM]
    values: dict[str, FlagValue] = {}
    words = list(argv)
    while True:
        command = path[-1]
        values, words = _parse_flags(path, words, streams, values)
        if len(path) == 1:
            api = values["api"] = _select_api(values["api"], environ)
            path = [root_command(api)]
            command = path[0]
        if values["help"]:
            streams.out.write(format_help(path))
            return 0
        if values["version"]:
            streams.out.write(
                f"kvctl version: {__version__}\nAPI version: {values['api']}\n"
            )
            return 0
        if not command.subcommands or (command.run and not words):
            break
        word = words[0] if words else ""
        found = command.find(word) or (HELP if word in HELP.names else None)
        if found is None:
            return _print_help(path, words, streams)
        path.append(found)
        words = words[1:]
    if command.run is None:
        return _print_help(path[:-1], words, streams)
    context = Context(path, words, values, streams, environ, _connect)
    with context.closing:
        return command.run(context) or 0


def _parse_flags(
    path: Sequence[Command],
    words: Sequence[str],
    streams: Streams,
    before: Mapping[str, FlagValue],
) -> tuple[dict[str, FlagValue], list[str]]:
    """
    Parse the flags that follow a command's name.

    With the v3 API, global flags may appear there too.

    :param path: the commands from the root command to this one.
    :param before: values of the flags that preceded the command.
    :raises CommandError: after printing the error and the help to standard output.
    """
    command = path[-1]
    flags = command.flags
    if len(path) > 1:
        is_v3 = before["api"] == "3"
        flags = (*flags, HELP_FLAG, *(GLOBAL_FLAGS if is_v3 else ()))
        if not command.subcommands:
            words = move_flags_to_front(flags, words, strictly=is_v3)
    try:
        return parse(flags, words, before)
    except CommandError as problem:
        sign = "." if command.subcommands else ":"
        streams.out.write(f"Incorrect Usage{sign} {problem}\n\n{format_help(path)}")
        raise


def _print_help(path: Sequence[Command], words: Sequence[str], streams: Streams) -> int:
    """
    Print the help of the subcommand named by the first word, or of the current command.

    :param path: the commands from the root command to the current one.
    :raises CommandError: if there is no command with that name.
    """
    named = path[-1].find(words[0]) if words else None
    if named or not words or not words[0]:
        streams.out.write(format_help([*path, named] if named else path))
        return 0
    if len(path) == 1 and (elsewhere := suggest_other_api(path[0], words)):
        raise CommandError(elsewhere, NO_SUCH_COMMAND)
    known = [name for command in path[-1].subcommands for name in command.names]
    hint = suggest_command(words[0], known)
    raise CommandError(f"No help topic for '{words[0]}'", NO_SUCH_COMMAND, hint)


def _select_api(flag: FlagValue, environ: Mapping[str, str]) -> str:
    """
    Return the API version selected by ``--api`` or the environment.

    :raises CommandError: if the version is not 2 or 3.
    """
    version = flag or environ.get("KVCTL_API") or environ.get("ETCDCTL_API") or "2"
    if version not in {"2", "3"}:
        raise CommandError(f"unsupported API version {version}; use --api 2 or --api 3")
    return str(version)


def root_command(api: str) -> Command:
    """Return the top-level kvctl command for API version ``2`` or ``3``."""
    if api == "2":
        return PROGRAM
    from kvd.cli.kvctl.v3 import table  # noqa: PLC0415 -- v2 commands start faster

    return table.PROGRAM


def suggest_command(word: str, known: Iterable[str]) -> str:
    """Return a "did you mean" hint for a mistyped command, or an empty string."""
    import difflib  # noqa: PLC0415 -- only needed after a typo

    near = difflib.get_close_matches(word, list(known), n=1, cutoff=0.6)
    return f"did you mean {near[0]}?" if near else ""


def suggest_other_api(program: Command, words: Sequence[str]) -> str:
    """
    Explain how to run a command that only the other API version or etcdctl has.

    :param program: the root command of the selected API version.
    :param words: the command line, starting at the command's name.
    :return: the explanation, or an empty string if the command is unknown.
    """
    word = words[0]
    if word in _ONLY_ETCDCTL.split():
        return (
            f"kvctl does not implement the v3 command {word}; use: ETCDCTL_API=3 "
            f"etcdctl {word}"
        )
    other = "3" if program is root_command("2") else "2"
    if root_command(other).find(word) is None:
        return ""
    message = f"{word} is a v{other} command; "
    if name := _NAMES_IN_V3.get(word):
        message += f"its v3 equivalent is {name}; "
        words, other = [name, *words[1:]], "3"
    return f"{message}use: kvctl --api {other} {shlex.join(words)}"
