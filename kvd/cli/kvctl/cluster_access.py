"""Connects to the cluster given by flags, environment or DNS, as etcdctl does."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.errors import (
    BAD_CONNECTION,
    DEFAULT_ENDPOINTS,
    ClusterError,
    CommandError,
    command_error,
)
from kvd.cli.kvctl.flags import GLOBAL_OPTIONS
from kvd.cli.kvctl.streams import prompt_password
from kvd.cli.kvctl.tls import TlsFiles
from kvd.cli.kvctl.transport import BlockingTransport, TransportSettings
from kvd.net.client_core import Endpoint, parse_endpoint

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

DIAL_SECONDS: Final = 30.0


def environment_variable(environ: Mapping[str, str], name: str) -> str:
    """
    The environment variable ``KVCTL_NAME``, or else ``ETCDCTL_NAME``; empty if neither
    is set.
    """
    return environ.get(f"KVCTL_{name}") or environ.get(f"ETCDCTL_{name}", "")


def _flag_or_env_var(context: Context, flag: str) -> str:
    """Return a global flag's value, falling back to its environment variables."""
    (option,) = (option for option in GLOBAL_OPTIONS if f"--{flag}" in option.opts)
    names = (name.lstrip("-") for name in option.opts)
    variables = (name.upper().replace("-", "_") for name in names if len(name) > 1)
    found = (environment_variable(context.environ, name) for name in variables)
    return context.string_flag(flag) or next(filter(None, found), "")


def connect(
    context: Context, *, sync: bool, request_settings: TransportSettings | None = None
) -> Cluster:
    """
    Connect to the cluster specified by the command's flags.

    :param sync: True to replace the endpoints with the members' advertised client URLs,
        unless ``--no-sync`` is given.
    :param request_settings: an earlier result of :func:`build_settings`. Passing it
        avoids a second password prompt.
    :raises CommandError: if the flags are invalid or the cluster is unreachable.
    """
    debug_log = context.warn if context.is_set("debug") else None
    endpoints = configured_endpoints(context)
    transport = BlockingTransport(
        request_settings or build_settings(context), debug_log=debug_log
    )
    context.closing.callback(transport.close)
    cluster = Cluster(
        endpoints,
        transport,
        total_seconds=context.duration_flag("total-timeout"),
        shuffle=lambda given: random.sample(given, len(given)),
    )
    if sync and not context.is_set("no-sync"):
        _sync_endpoints(cluster, debug_log)
    if debug_log is not None:
        debug_log(f"Cluster-Endpoints: {', '.join(cluster.endpoints)}")
    return cluster


def _sync_endpoints(
    cluster: Cluster, debug_log: Callable[[str], object] | None
) -> None:
    """
    Discover the members' client URLs. Most errors leave the endpoints unchanged.

    :raises CommandError: if no endpoint is reachable, or no member has a client URL.
    """
    given = ",".join(cluster.endpoints)
    if debug_log is not None:
        debug_log(f"start to sync cluster using endpoints({given})")
    try:
        cluster.sync()
    except ClusterError as error:
        if error.connection:
            raise command_error(error, BAD_CONNECTION) from None
    if debug_log is not None:
        debug_log(f"got endpoints({','.join(cluster.endpoints)}) after sync")


def build_settings(context: Context) -> TransportSettings:
    """
    Build the timeout, TLS and credential settings from the flags.

    :raises CommandError: if a TLS file is unusable.
    """
    total = context.duration_flag("total-timeout")
    files = tls_files(context)
    files.check()
    return TransportSettings(
        request_seconds=max(0.0, context.duration_flag("timeout")),
        dial_seconds=min(DIAL_SECONDS, total) if total else DIAL_SECONDS,
        body_bytes_max=context.int_flag("response-bytes-max"),
        files=files,
        auth=read_credentials(
            context, _flag_or_env_var(context, "username"), "Password: "
        ),
    )


def configured_endpoints(context: Context) -> list[Endpoint]:
    """
    Return the endpoints from DNS SRV records, or else from flags and the environment.

    :raises CommandError: if an endpoint is malformed or the DNS lookup fails.
    """
    texts = _discover_endpoints(context)
    if not texts:
        given = _endpoints_setting(context)
        texts = given.strip(",").split(",") if given else [*DEFAULT_ENDPOINTS]
    files = tls_files(context)
    has_tls = bool(files.ca or files.certificate)
    try:
        return [parse_endpoint(text, has_tls=has_tls) for text in texts]
    except ValueError as error:
        raise CommandError(str(error)) from None


def are_endpoints_given(context: Context) -> bool:
    """Return whether endpoints or an SRV domain were specified explicitly."""
    domain, _ = _srv_domain(context)
    return bool(domain or _endpoints_setting(context))


def _endpoints_setting(context: Context) -> str:
    names = ("endpoints", "endpoint", "peers")
    flags = [context.string_flag(name) for name in names]
    variables = [environment_variable(context.environ, name.upper()) for name in names]
    return next(filter(None, flags + variables), "")


def _srv_domain(context: Context) -> tuple[str, bool]:
    """
    Return the SRV discovery domain, and whether endpoints without TLS are allowed.
    """
    insecure = context.is_set("insecure-discovery")
    is_set = bool(environment_variable(context.environ, "INSECURE_DISCOVERY"))
    return _flag_or_env_var(context, "discovery-srv"), insecure or is_set


def _discover_endpoints(context: Context) -> list[str]:
    domain, insecure = _srv_domain(context)
    if not domain:
        return []
    from kvd.cli.kvctl.srv import client_urls  # noqa: PLC0415 -- slow import

    service = environment_variable(context.environ, "DISCOVERY_SRV_NAME")
    urls = []
    for url in client_urls(domain, service):
        if url.startswith("http://") and not insecure:
            context.warn(f'ignoring discovered insecure endpoint "{url}"')
        else:
            urls.append(url)
    return urls


def tls_files(context: Context) -> TlsFiles:
    """
    Return the TLS file paths from the flags and environment, without reading them.
    """
    domain, insecure = _srv_domain(context)
    return TlsFiles(
        ca=_flag_or_env_var(context, "ca-file"),
        certificate=_flag_or_env_var(context, "cert-file"),
        key=_flag_or_env_var(context, "key-file"),
        server_name="" if insecure else domain.rstrip("."),
    )


def read_credentials(
    context: Context, user: str, prompt: str
) -> tuple[str, str] | None:
    """
    Split ``name[:password]``, and prompt for the password if it is missing.

    Return None if there is no user name.
    """
    name, colon, password = user.partition(":")
    if name and not colon:
        password = prompt_password(context.streams, prompt)
    return (name, password) if name else None
