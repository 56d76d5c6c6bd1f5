"""Runs the command-line clients ``etcdctl`` and ``kvctl``."""

import ast
import io
import os
import re
import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import pytest

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl import program
from kvd.cli.kvctl.streams import ERROR_HANDLER, Streams
from tests.support.servers import missing_tools

COMMAND_SECONDS = 60
# Use long timeouts, because the machine may be busy.
LONG_TIMEOUTS = ("--timeout", "20s", "--total-timeout", "50s")
_STTY = re.compile(r"^stty: .*\n", re.MULTILINE)
# etcdctl prints some usage errors to standard output.
_USAGE_ERROR = re.compile(
    r"Incorrect Usage|No help topic|No arguments accepted|Please provide a|Provide a"
)
_V2_ERROR_OF_ETCDCTL = re.compile(
    r"Error:  (\d+): (.*?) \(((?s:.*))\) \[\d+\]$", re.MULTILINE
)
_V2_ERROR_OF_KVCTL = re.compile(r"Error: .* \(code \d+\)$", re.MULTILINE)
_CURL_OF_ETCDCTL = re.compile(
    r'^(cURL Command: curl -X \w+) (\S+)(?: -d (".*"))?$', re.MULTILINE
)
_DEBUG_LINES = (
    "cURL Command: ",
    "Cluster-Endpoints: ",
    "start to sync",
    "got endpoints",
)


class CommandResult(NamedTuple):
    """The exit status and output of a command."""

    status: int
    out: str
    err: str


Program = Callable[[Sequence[str], bytes, Mapping[str, str]], CommandResult]


def etcdctl(
    words: Sequence[str], stdin: bytes, environ: Mapping[str, str]
) -> CommandResult:
    """
    Run etcdctl as a subprocess, dropping ``stty`` errors about the missing terminal.

    :param environ: environment variables, without the ``ETCDCTL_`` prefix.
    """
    done = subprocess.run(
        ["etcdctl", *words],
        env={"PATH": os.environ["PATH"], "ETCDCTL_API": "2"}
        | {f"ETCDCTL_{name}": text for name, text in environ.items()},
        input=stdin,
        capture_output=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )
    err = _CURL_OF_ETCDCTL.sub(_safe_curl_line, _STTY.sub("", _text(done.stderr)))
    return _result(done.returncode, _text(done.stdout), err)


def _safe_curl_line(found: re.Match[str]) -> str:
    """Rewrite a line of ``--debug`` to what kvctl sends, and to how it prints that."""
    command, url, quoted = found.groups()
    url = url.replace("quorum=false", "quorum=true")  # kvctl's reads are linearizable.
    data = ["-d", ast.literal_eval(quoted)] if quoted else []
    if data and '"password":' in data[1]:
        data = []
    return f"{command} {shlex.join([url, *data])}"


def kvctl(
    words: Sequence[str], stdin: bytes, environ: Mapping[str, str]
) -> CommandResult:
    """Run kvctl in this process."""
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", ERROR_HANDLER) for _ in "oe")
    status = program.run(
        words,
        {"ETCDCTL_API": "2"}
        | {f"ETCDCTL_{name}": text for name, text in environ.items()},
        Streams(io.BytesIO(stdin), out, err),
    )
    texts = []
    for stream in (out, err):
        stream.flush()
        texts.append(_text(stream.buffer.getvalue()))
    return _result(status, *texts)


def _result(status: int, out: str, err: str) -> CommandResult:
    if status and _USAGE_ERROR.match(out + err):
        return CommandResult(status, "", "<usage error>")
    return CommandResult(status, out, err)


def shared_part(result: CommandResult) -> CommandResult:
    """
    Reduce a result to what etcdctl and kvctl must agree on.

    Each program words its errors differently. Both must report one, and pass on the
    code, message and cause of an error of the v2 keys API. Only etcdctl prints its
    password prompts to a pipe.
    """
    result = result._replace(out=re.sub("(?m)^(New p|P)assword: \n", "", result.out))
    if not result.status:
        return result
    lines = result.err.splitlines()
    debug = [line for line in lines if line.startswith(_DEBUG_LINES)]
    error = "<error>" if len(lines) > len(debug) else ""
    if found := _V2_ERROR_OF_KVCTL.search(result.err):
        error = found[0]
    elif found := _V2_ERROR_OF_ETCDCTL.search(result.err):
        code, message, cause = found.groups()
        if int(code):
            error = f"Error: {message}{cause and ': '}{printable(cause)} (code {code})"
    return result._replace(err="\n".join([*debug, error]))


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


PROGRAMS: dict[str, Program] = {"etcdctl": etcdctl, "kvctl": kvctl}


def require_etcdctl() -> None:
    """Skip the test if etcdctl is not installed, or fail it in CI."""
    missing = missing_tools("etcdctl")
    if missing:
        pytest.skip("no etcdctl 3.4 (Debian 12: etcd-client)")
