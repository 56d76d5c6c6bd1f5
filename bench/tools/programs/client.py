"""
Runs one workload with one client library: ``client.py LIBRARY WORKLOAD``.

The job is JSON on standard input. The program prints the CPU seconds of the workload,
without those of its imports and of the first connection.
"""

import asyncio
import json
import os
import sys
import time
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

ENDPOINTS = os.environ["ETCDCTL_ENDPOINTS"].split(",")


async def measure(workloads: Any, name: str) -> None:
    await workloads.connect()
    before = time.process_time()
    done = await getattr(workloads, name.replace(" ", "_"))()
    seconds = time.process_time() - before
    if done != workloads.items:
        raise RuntimeError(f"{done} correct results instead of {workloads.items}")
    print(seconds)


def run_blocking(workloads: Any, name: str) -> None:
    """Run a workload that never suspends, without an event loop."""
    with suppress(StopIteration):
        measure(workloads, name).send(None)


def run_peer(library: str, name: str, job: dict[str, Any]) -> None:
    import peer_workloads

    url = urlsplit(ENDPOINTS[0])
    if library == "aetcd":
        asyncio.run(measure(peer_workloads.Aetcd(url.hostname, url.port, **job), name))
    else:
        run_blocking(peer_workloads.Etcd3gw(url.hostname, url.port, **job), name)


def run_kvd(flavor: str, name: str, job: dict[str, Any]) -> None:
    from kvd_workloads import TwistedWorkloads, Workloads
    from twisted.internet import task

    from kvd.client import TLS, aio, sync, v3

    tls = None
    if "ETCDCTL_CACERT" in os.environ:
        ca, cert, key = (
            os.environ[f"ETCDCTL_{it}"] for it in ("CACERT", "CERT", "KEY")
        )
        tls = TLS.from_files(ca_file=ca, cert_file=cert, key_file=key)

    async def in_asyncio() -> None:
        async with aio.Client(ENDPOINTS, tls=tls) as client:
            await measure(Workloads(client, **job), name)

    async def in_twisted(reactor: Any) -> None:
        async with v3.Client(reactor, ENDPOINTS, tls=tls) as client:
            await measure(TwistedWorkloads(client, **job), name)

    if flavor == "asyncio":
        asyncio.run(in_asyncio())
    elif flavor == "Twisted":
        task.react(in_twisted)
    else:
        with sync.Client(ENDPOINTS, tls=tls) as client:
            run_blocking(Workloads(client, **job), name)


if __name__ == "__main__":
    library, workload = sys.argv[1:]
    run = run_peer if library in {"aetcd", "etcd3gw"} else run_kvd
    run(library, workload, json.load(sys.stdin))
