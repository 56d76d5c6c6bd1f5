"""Connects to the cluster that flags, environment or DNS name, as etcdctl does."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.endpoint import Endpoint, endpoint_of
from kvd.cli.kvctl.errors import (
    BAD_CONNECTION,
    SERVER_ERROR,
    ClusterError,
    Failed,
    NoEndpoints,
    failed,
)
from kvd.cli.kvctl.flags import GLOBAL_FLAGS
from kvd.cli.kvctl.streams import ask_password
from kvd.cli.kvctl.tls import Files
from kvd.cli.kvctl.wire import Settings, Wire

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

DEFAULT_ENDPOINTS: Final = "http://127.0.0.1:2379,http://127.0.0.1:4001"
DIAL_SECONDS: Final = 30.0


def variable(environ: Mapping[str, str], name: str) -> str:
    """
    The environment variable ``KVCTL_NAME``, or else ``ETCDCTL_NAME``; empty if neither
    is set.
    """
    return environ.get(f"KVCTL_{name}") or environ.get(f"ETCDCTL_{name}", "")


def _setting(context: Context, flag: str) -> str:
    """The text of a flag, or else of the environment variable with one of its names."""
    names = next(each.names for each in GLOBAL_FLAGS if each.name == flag)
    variables = (name.upper().replace("-", "_") for name in names if len(name) > 1)
    found = (variable(context.environ, name) for name in variables)
    return context.text(flag) or next(filter(None, found), "")


def connect(context: Context, *, sync: bool, asked: Settings | None = None) -> Cluster:
    """
    Connect to the cluster of the command's flags; ``sync`` replaces the endpoints by
    the members' own.

    :param sync: whether the members' own URLs are asked for, unless ``--no-sync``.
    :param asked: the result of :func:`settings`, where that is used for something else, too:
        it may ask for a password.
    :raises Failed: with the status that etcdctl would have.
    """
    tell = context.warn if context.on("debug") else None
    endpoints = given_endpoints(context)
    wire = Wire(asked or settings(context), tell=tell)
    context.closing.callback(wire.close)
    cluster = Cluster(
        endpoints,
        wire,
        total_seconds=context.seconds("total-timeout"),
        shuffle=lambda given: random.sample(given, len(given)),
    )
    if sync and not context.on("no-sync"):
        _sync(cluster, tell)
    if tell is not None:
        tell(f"Cluster-Endpoints: {', '.join(cluster.endpoints)}")
    return cluster


def _sync(cluster: Cluster, tell: Callable[[str], object] | None) -> None:
    """
    Sync the endpoints; any failure but one of connections leaves them as they are.

    :raises Failed:
    """
    given = ",".join(cluster.endpoints)
    if tell is not None:
        tell(f"start to sync cluster using endpoints({given})")
    try:
        cluster.sync()
    except NoEndpoints as error:
        raise Failed(
            "etcd cluster has no published client endpoints.\n"
            "Try '--no-sync' if you want to access non-published client "
            f"endpoints({given}).\n{failed(error).text}",
            SERVER_ERROR,
        ) from None
    except ClusterError as error:
        if error.connection:
            raise failed(error, BAD_CONNECTION) from None
    if tell is not None:
        tell(f"got endpoints({','.join(cluster.endpoints)}) after sync")


def settings(context: Context) -> Settings:
    """
    The settings of requests: time-outs, TLS and user.

    :raises Failed: files of TLS that cannot be used.
    """
    total = context.seconds("total-timeout")
    bytes_max = context.number("response-bytes-max")
    if bytes_max < 1:
        raise Failed("--response-bytes-max must be greater than 0")
    files = files_of(context)
    files.check()
    return Settings(
        request_seconds=max(0.0, context.seconds("timeout")),
        dial_seconds=min(DIAL_SECONDS, total) if total else DIAL_SECONDS,
        body_bytes_max=bytes_max,
        files=files,
        auth=auth_of(context, _setting(context, "username"), "Password: "),
    )


def given_endpoints(context: Context) -> list[Endpoint]:
    """
    The endpoints out of the DNS, or else out of flags and environment.

    :raises Failed: one that cannot be read, or the DNS does not answer.
    """
    texts = _discovered(context)
    if not texts:
        texts = (_named(context) or DEFAULT_ENDPOINTS).split(",")
    if context.text("api") == "3":  # etcdctl 3 takes them without a scheme, too
        files = files_of(context)
        scheme = "https" if files.ca or files.certificate else "http"
        texts = [text if "://" in text else f"{scheme}://{text}" for text in texts]
    try:
        return [endpoint_of(text) for text in texts]
    except ValueError as error:
        # As etcdctl takes them for v3, they have no scheme.
        hint = "v2 endpoints must be URLs, such as http://127.0.0.1:2379"
        raise Failed(str(error), hint=hint) from None


def are_endpoints_given(context: Context) -> bool:
    """True if a flag, the environment or the DNS names endpoints, not the defaults."""
    return bool(_domain(context)[0] or _named(context))


def _named(context: Context) -> str:
    names = ("endpoints", "endpoint", "peers")
    return next(filter(None, (_setting(context, name) for name in names)), "")


def _domain(context: Context) -> tuple[str, bool]:
    """The domain of the SRV records, and whether insecure ones may be used."""
    insecure = context.on("insecure-discovery")
    is_set = bool(variable(context.environ, "INSECURE_DISCOVERY"))
    return _setting(context, "discovery-srv"), insecure or is_set


def _discovered(context: Context) -> list[str]:
    domain, insecure = _domain(context)
    if not domain:
        return []
    from kvd.cli.kvctl.srv import client_urls  # noqa: PLC0415 -- takes its time to import

    service = variable(context.environ, "DISCOVERY_SRV_NAME")
    kept = []
    for url in client_urls(domain, service):
        if url.startswith("http://") and not insecure:
            context.warn(f'ignoring discovered insecure endpoint "{url}"')
        else:
            kept.append(url)
    return kept


def files_of(context: Context) -> Files:
    """The TLS files that flags and environment name; they are not read yet."""
    domain, insecure = _domain(context)
    return Files(
        ca=_setting(context, "ca-file"),
        certificate=_setting(context, "cert-file"),
        key=_setting(context, "key-file"),
        server_name="" if insecure else domain.rstrip("."),
    )


def auth_of(context: Context, user: str, prompt: str) -> tuple[str, str] | None:
    """Name and password of ``name[:password]``, which is asked for; None without a name."""
    name, colon, password = user.partition(":")
    if name and not colon:
        password = ask_password(context.streams, prompt)
    return (name, password) if name else None
