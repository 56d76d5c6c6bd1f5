"""
The rows of the JSON gateway, a mounted member and the proxy.

The client is the same for kvd and etcd, so its CPU time does not count.
"""

from __future__ import annotations

import base64
import json
from contextlib import closing
from http.client import HTTPConnection
from itertools import cycle, islice
from pathlib import Path

from bench.loads import LOCAL_READ
from bench.table import BenchFailed
from bench.tools.clusters import PREFIX, PREFIX_END, Setup
from bench.tools.shell import COMMAND_SECONDS_MAX
from bench.tools.trial import Row, Trial, require_equal
from tests.support.polling import until
from tests.support.servers import HOST, Implementation, Server, proxy_for

_ALL_KEYS = {
    "key": base64.b64encode(PREFIX.encode()).decode(),
    "range_end": base64.b64encode(PREFIX_END.encode()).decode(),
}


class _EtcdGateway(Server):
    """The process of ``etcd gateway``, which takes no configuration file."""

    endpoint: str

    def _command(self, file: Path) -> list[str]:  # noqa: ARG002
        flags = ["--endpoints", self.endpoint, "--listen-addr", f"{HOST}:{self.port}"]
        return [self.program, "gateway", "start", *flags]


def _start_proxy(trial: Trial) -> None:
    """Start a proxy, to which the next steps connect. Only its CPU time counts."""
    member = trial.cluster.first
    peer_url = str(member.options["listen-peer-urls"])
    proxy = proxy_for(member.implementation, trial.directory, [peer_url])
    if member.implementation is Implementation.ETCD:
        proxy = _EtcdGateway(member.implementation, proxy.location, proxy.options)
        proxy.program, proxy.endpoint = member.program, f"{HOST}:{member.port}"
    proxy.start()
    trial.cleanup.callback(proxy.kill)
    until(proxy.healthy, proxy.log_tail)
    trial.servers = [proxy]
    trial.fields["port"] = str(proxy.port)


def _connect(trial: Trial) -> closing[HTTPConnection]:
    port = int(trial.fields["port"])
    return closing(HTTPConnection(HOST, port, timeout=COMMAND_SECONDS_MAX))


def _read_range(trial: Trial) -> None:
    with trial.timing_servers(), _connect(trial) as connection:
        connection.request("POST", "/v3/kv/range", json.dumps(_ALL_KEYS))
        body = connection.getresponse().read()
    require_equal("keys", len(json.loads(body).get("kvs", ())), len(trial.keys))


def _watch_history(trial: Trial) -> None:
    request = {"create_request": _ALL_KEYS | {"start_revision": "1"}}
    events = 0
    with trial.timing_servers(), _connect(trial) as connection:
        connection.request("POST", "/v3/watch", json.dumps(request))
        response = connection.getresponse()
        while events < len(trial.keys):
            line = response.readline()
            if not line:
                raise BenchFailed(f"the watch closed after {events} events")
            events += line.count(b'"kv":')
    require_equal("events", events, len(trial.keys))


def _open_connections(trial: Trial) -> None:
    with trial.timing_servers():
        for _ in range(trial.items):
            with _connect(trial) as connection:
                connection.request("GET", "/version")
                body = connection.getresponse().read()
                require_equal("a version", "etcdserver" in json.loads(body), True)


def _get_v2_keys(trial: Trial) -> None:
    path = f"{trial.fields['path']}/v2/keys{{}}{LOCAL_READ}"
    with trial.timing_servers(), _connect(trial) as connection:
        for key, value in islice(cycle(trial.keys.items()), trial.items):
            connection.request("GET", path.format(key))
            node = json.load(connection.getresponse())["node"]
            require_equal(key, node["value"], value)


_PROXIED_RANGE = [_start_proxy, _read_range]
_PROXIED_CONNECTIONS = [_start_proxy, _open_connections]
ROWS = [
    Row("gateway: large range", [_read_range], [_read_range], "etcd", goal=0.25),
    Row("gateway: watch", [_watch_history], [_watch_history], "etcd", goal=0.5),
    Row("proxy: large range", _PROXIED_RANGE, _PROXIED_RANGE, "etcd gateway"),
    Row(
        "proxy: new connection",
        _PROXIED_CONNECTIONS,
        _PROXIED_CONNECTIONS,
        "etcd gateway",
        items=2000,
    ),
    Row(
        "mounted member: v2 get",
        [_get_v2_keys],
        [_get_v2_keys],
        "etcd",
        Setup.MOUNTED,
        items=5000,
    ),
]
