"""The command ``python -m bench NAME``, which runs one benchmark."""

import argparse
import sys
from importlib import import_module

# Each name is a module with a function ``main()`` that returns an exit status.
BENCHMARKS = {
    "run": "throughput, latency, failover and sizing, compared with etcd",
    "growth": "CPU time per operation as the store grows, compared with etcd",
    "tools": "CPU time of kvctl, the clients and the proxy, compared with their peers",
    "history": "CPU time of listing changes under a million revisions",
    "publish": "the performance page and the chart, from saved results",
    "official": "the workloads of etcd's own benchmark tool",
    "instructions": "instructions per request, compared with the baseline",
    "soak": "three members under load and faults, for an hour",
}


def main() -> int:
    listing = (f"  {name:14}{summary}" for name, summary in BENCHMARKS.items())
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        usage="%(prog)s NAME [OPTION ...]",
        epilog="\n".join(["benchmarks:", *listing]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "name", metavar="NAME", choices=BENCHMARKS, help="NAME --help lists its options"
    )
    name = parser.parse_args(sys.argv[1:2] or ["--help"]).name
    del sys.argv[1]
    status: int = import_module(f"bench.{name}").main()
    return status


if __name__ == "__main__":
    sys.exit(main())
