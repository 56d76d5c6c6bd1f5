"""``kvctl endpoint health``: checks each given endpoint, as etcdctl 3 does."""

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvd.base.gocompat.strings import format_duration, printable
from kvd.cli.kvctl.apis.endpoints import endpoint_texts, tls_files
from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient, connect_gateway
from kvd.cli.kvctl.apis.members import MembershipClient
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.errors import (
    AllEndpointsFailed,
    ClusterError,
    CommandError,
    ErrorResponse,
)
from kvd.cli.kvctl.jobs import JobPool
from kvd.net.client_protocol import ErrorKind
from kvd.net.endpoint import may_discover, parse_endpoint

_DEFAULT_ENDPOINT: Final = "127.0.0.1:2379"


class _Result(NamedTuple):
    """The health of one endpoint, with the field names of etcdctl's JSON."""

    endpoint: str
    health: bool
    took: str
    error: str


def check_health(context: Context) -> None:
    """Print the health of each endpoint, and fail if any is unhealthy."""
    cluster = connect_gateway(context).cluster
    files = tls_files(context)
    texts = endpoint_texts(context) or [_DEFAULT_ENDPOINT]
    given = [
        parse_endpoint(text, has_tls=bool(files.ca or files.certificate))
        for text in texts
    ]
    urls = {text: endpoint.url for text, endpoint in zip(texts, given, strict=True)}
    if context.is_set("cluster"):
        members = MembershipClient(cluster).members()
        urls = {url: url for member in members for url in member.client_urls}
        if not urls:
            raise CommandError("no member advertises a client URL; omit --cluster")

    def check(text: str) -> _Result:
        started_ns = time.monotonic_ns()
        try:
            endpoint = parse_endpoint(urls[text])
            if endpoint in given or may_discover(endpoint, given):
                error = _find_problem(cluster.restricted_to(endpoint.url))
            else:
                error = "kvctl uses this URL only if it is listed in --endpoints"
        except AllEndpointsFailed as failure:
            error = str(failure.failures[0])
        except (ClusterError, ValueError) as failure:
            error = str(failure)
        took = format_duration(time.monotonic_ns() - started_ns)
        return _Result(printable(text), not error, took, printable(error))

    results = JobPool().map(check, urls)
    _print_results(context, results)
    if not all(result.health for result in results):
        raise CommandError("unhealthy cluster")


def _find_problem(cluster: Cluster) -> str:
    """
    Read a key, and describe the active alarms. Return "" if there are none.

    :raises ClusterError: if a request fails.
    """
    gateway = BlockingGatewayClient(cluster, cluster.transport.auth, cluster.deadline())
    try:
        gateway.request("kv/range", {"key": b"health"}, reads=True)
    except ErrorResponse as error:
        # Permissions are checked only after the quorum has confirmed the read.
        if error.kind is not ErrorKind.PERMISSION_DENIED:
            raise
    alarms = gateway.request("maintenance/alarm", {}, reads=True).get("alarms", ())
    names = " ".join(str(alarm.get("alarm")) for alarm in alarms)
    return f"Active Alarm(s): {names}" if names else ""


def _print_results(context: Context, results: Sequence[_Result]) -> None:
    if context.output == "json":
        documents = [
            {name: value for name, value in result._asdict().items() if value != ""}
            for result in results
        ]
        context.print_json(documents)
    elif context.output == "table":
        context.print_lines(*_format_table(results))
    else:
        for endpoint, is_healthy, took, error in results:
            if is_healthy:
                outcome = f"successfully committed proposal: took = {took}"
                context.print_lines(f"{endpoint} is healthy: {outcome}")
            else:
                outcome = f"failed to commit proposal: {error}"
                context.warn(f"{endpoint} is unhealthy: {outcome}")


def _format_table(results: Sequence[_Result]) -> list[str]:
    headings = [name.upper() for name in _Result._fields]
    rows = [
        [result.endpoint, str(result.health).lower(), result.took, result.error]
        for result in results
    ]
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]

    def format_row(cells: Sequence[str], alignment: str) -> str:
        padded = (
            f"{cell:{alignment}{width}}"
            for cell, width in zip(cells, widths, strict=True)
        )
        return f"| {' | '.join(padded)} |"

    rule = f"+-{'-+-'.join('-' * width for width in widths)}-+"
    body = [format_row(row, ">") for row in rows]
    return [rule, format_row(headings, "^"), rule, *body, rule]
