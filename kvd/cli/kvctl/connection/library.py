"""
Lets commands use :mod:`kvd.client`, with kvctl's flags and error messages.

The library takes several times as long to import as a simple command takes to run.
Only the commands that need its retries, watches or locks import this module.
"""

import os
from collections.abc import Coroutine, Sequence
from concurrent.futures import Future
from typing import Any, cast

import attrs
from twisted.internet.defer import Deferred

from kvd.base.reactor import Reactor
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.errors import (
    AllEndpointsFailed,
    CommandError,
    EndpointFailed,
    ErrorResponse,
    KeysApiError,
    command_error,
    describe_error,
)
from kvd.cli.kvctl.jobs import wait_for_result
from kvd.cli.kvctl.preload import are_plain
from kvd.client import (
    TLS,
    Attempt,
    ClientError,
    KeysError,
    Limits,
    NoResponse,
    OutcomeUnknown,
    RequestRejected,
)
from kvd.client.bridge.background import reactor_thread
from kvd.net.client_protocol import error_kinds


def background_reactor() -> Reactor:
    """Return the reactor in whose thread :func:`run_coroutine` runs."""
    return cast(Reactor, reactor_thread(os.getpid()).reactor)


def run_coroutine[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in the library's thread, and wait for it. Ctrl-C cancels it."""
    thread, outcome = reactor_thread(os.getpid()), Future[T]()
    running: Deferred[None] = Deferred()
    running.addCallback(lambda _: Deferred.fromCoroutine(coroutine)).addCallbacks(
        outcome.set_result, lambda failure: outcome.set_exception(failure.value)
    )
    thread.submit(lambda: running.callback(None))
    try:
        return wait_for_result(outcome)
    finally:
        thread.submit(running.cancel)


def client_options(
    urls: Sequence[str], files: TlsFiles, auth: tuple[str, str] | None
) -> dict[str, Any]:  # The values have the types of the clients' parameters.
    """
    Return the TLS and login arguments for a client.

    :raises CommandError: if a TLS file is unusable.
    """
    files.check()
    if are_plain(urls) or not (files.ca or files.certificate):
        return {"auth": auth}
    tls = TLS.from_files(
        ca_file=files.ca, cert_file=files.certificate, key_file=files.key
    )
    return {"auth": auth, "tls": tls}


def with_dial_timeout(limits: Limits, seconds: float) -> Limits:
    """Apply the value of ``--dial-timeout``, if it was given."""
    return attrs.evolve(limits, connect_seconds=seconds) if seconds > 0 else limits


def _endpoint_failure(attempt: Attempt) -> EndpointFailed:
    if attempt.errno is not None:
        text, fault = describe_error(OSError(attempt.errno, os.strerror(attempt.errno)))
        causes = [fault] if fault else []
        return EndpointFailed(attempt.endpoint, text, *causes, connection=True)
    return EndpointFailed(
        attempt.endpoint, attempt.problem, *error_kinds(attempt.problem)
    )


def library_error(error: ClientError, status: int) -> CommandError:
    """Convert an error of the library to one that reads like kvctl's own."""
    if isinstance(error, NoResponse | OutcomeUnknown):
        failures = list(map(_endpoint_failure, error.attempts))
        return command_error(AllEndpointsFailed(failures), status)
    if isinstance(error, KeysError):
        return command_error(
            KeysApiError(error.code, error.message, error.cause), status
        )
    if isinstance(error, RequestRejected):
        return command_error(ErrorResponse(error.message, error.status), status)
    return command_error(error, status)
