"""
The rows of the JSON gateway, a mounted member and the proxy.

The client is the same for kvd and etcd, so its CPU time does not count.
"""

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
from bench.tools.trial import Row, Step, Trial, require_equal
from kvd.testing.servers import ServerLocation
from tests.support.polling import until
from tests.support.servers import HOST, Implementation, Server, free_ports, proxy_for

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
    peer_url = str(trial.cluster.first.options["listen-peer-urls"])
    _connect_through(proxy_for(Implementation.KVD, trial.directory, [peer_url]), trial)


def _start_etcd_gateway(trial: Trial) -> None:
    location = ServerLocation(trial.directory, *free_ports(2))
    gateway = _EtcdGateway(Implementation.ETCD, location, {})
    gateway.program = str(trial.cluster.etcd / "etcd")
    gateway.endpoint = f"{HOST}:{trial.cluster.first.port}"
    _connect_through(gateway, trial)


def _connect_through(proxy: Server, trial: Trial) -> None:
    """Start a proxy, to which the next steps connect. Only its CPU time counts."""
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


def _proxy_row(name: str, load: Step, items: int) -> Row:
    """Both proxies serve one member, because its way of writing affects their cost."""
    return Row(
        f"proxy: {name}",
        [_start_proxy, load],
        [_start_etcd_gateway, load],
        "etcd gateway",
        items=items,
        peer_server=Implementation.KVD,
    )


ROWS = [
    Row("gateway: large range", [_read_range], [_read_range], "etcd", goal=0.25),
    Row("gateway: watch", [_watch_history], [_watch_history], "etcd", goal=0.5),
    _proxy_row("large range", _read_range, Setup.SINGLE.keys),
    _proxy_row("new connection", _open_connections, 2000),
    Row(
        "mounted member: v2 get",
        [_get_v2_keys],
        [_get_v2_keys],
        "etcd",
        Setup.MOUNTED,
        items=5000,
    ),
]
