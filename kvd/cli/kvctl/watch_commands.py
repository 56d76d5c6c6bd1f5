"""``kvctl watch`` and ``kvctl exec-watch``: wait for changes of keys."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from kvd.cli.kvctl.command import Context, Run
from kvd.cli.kvctl.errors import (
    EMPTY_BODY,
    BadAnswer,
    ClusterError,
    Failed,
    KeysRefused,
    failed,
)
from kvd.cli.kvctl.keys import key_of
from kvd.cli.kvctl.node import Response, response_of, show, target
from kvd.cli.kvctl.wire import Request

RUNNING_MAX: Final = 1000
"""Commands of one ``exec-watch`` that run at a time; then it waits for one to end."""

Start = Callable[[Context, list[str], Response], "subprocess.Popen[bytes]"]


def changes(context: Context, key: str) -> Iterator[Response]:
    """
    The changes of a key, or of everything below it, each requested by the index of the
    last.

    :raises Failed: the cluster cannot be asked, or no longer knows what came next.
    """
    after = context.number("after-index")
    index = (after + 1) % 2**64 if after else 0
    while True:
        query = {
            "wait": "true",
            "waitIndex": str(index),
            "recursive": "true" if context.on("recursive") else "false",
        }
        try:
            request = Request("GET", target(key, query), patient=True)
            response = response_of(context.cluster.ask(request))
        except BadAnswer as error:
            if str(error) == EMPTY_BODY:
                continue  # the member ended it without an event
            raise failed(error) from None
        except (ClusterError, KeysRefused) as error:
            raise failed(error) from None
        index = response.node.modified_index + 1
        yield response


def _watch(context: Context) -> None:
    key = key_of(context)
    with suppress(KeyboardInterrupt):  # which is how it ends
        for response in changes(context, key):
            if response.node.is_dir:
                continue
            if context.on("recursive"):
                context.say(f"[{response.action}] {response.node.key}")
            show(context, response)
            context.streams.out.flush()
            if not context.on("forever"):
                break


def _exec_watch(context: Context) -> None:
    _ = context.cluster
    words = list(context.args)
    if words[1:2] == ["--"]:
        del words[1]
    if len(words) < 2:
        raise Failed("Error:  key and command to exec required")
    with suppress(KeyboardInterrupt):  # which is how it ends
        run_for_each(context, words[0], words[1:])


def run_for_each(
    context: Context,
    key: str,
    command: list[str],
    *,
    running_max: int = RUNNING_MAX,
    start: Start | None = None,
) -> None:
    """
    Run a command for each change, without waiting for it to end.

    :param running_max: maximum number of running commands; at that the oldest one is waited
        for.
    :param start: starts it; None: as a process.
    :raises Failed: there is no such command, or no further change.
    """
    running: list[subprocess.Popen[bytes]] = []
    for response in changes(context, key):
        if response.node.is_dir:
            context.warn(f"Ignored dir {response.node.key} change")
            continue
        running = [each for each in running if each.poll() is None]
        if len(running) >= running_max:
            running.pop(0).wait()
        running.append((start or _started)(context, command, response))


def _started(
    context: Context, command: list[str], response: Response
) -> subprocess.Popen[bytes]:
    """
    Start the command.

    :raises Failed: there is no such command.
    """
    about = {
        "ETCD_WATCH_ACTION": response.action,
        "ETCD_WATCH_MODIFIED_INDEX": str(response.node.modified_index),
        "ETCD_WATCH_KEY": response.node.key,
        "ETCD_WATCH_VALUE": response.node.value,
    }
    try:
        return subprocess.Popen(  # noqa: S603 -- it is what the user asked for
            command, stdin=subprocess.DEVNULL, env={**context.environ, **about}
        )
    except OSError as error:
        if isinstance(error, FileNotFoundError) and "/" not in command[0]:
            text = f'exec: "{command[0]}": executable file not found in $PATH'
        else:
            text = f"fork/exec {command[0]}: {os.strerror(error.errno or 0).lower()}"
        raise Failed(text) from None
    except ValueError:
        raise Failed(
            "cannot run the command: the key or value contains a NUL byte"
        ) from None


RUN: Final[dict[str, Run]] = {
    "watch": _watch,
    "exec-watch": _exec_watch,
}
