"""Runs seeds of the backup archive's simulation."""

import argparse
from collections import Counter

from tests.simulator.archive.simulation import simulate


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=2000)
    parser.add_argument("--start", type=int, default=0)
    options, counts = parser.parse_args(), Counter(failed=0)
    for seed in range(options.start, options.start + options.seeds):
        try:
            counts.update(simulate(seed), passed=1)
        except AssertionError as error:
            counts["failed"] += 1
            print(error)
    print(", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    return bool(counts["failed"])


if __name__ == "__main__":
    raise SystemExit(main())
