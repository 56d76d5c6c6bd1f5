"""
Write the chart and the tables of the performance page.

The input is the ``--json`` output of ``run`` and ``tools`` in ``bench/published``.
"""

import argparse
import sys

from bench.report import CHART, PAGE, Results, fill_tables


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    try:
        from bench import chart  # Matplotlib is optional.

        results = Results.read()
    except ImportError as error:
        print(f"{error}; run pip install -e '.[chart]'", file=sys.stderr)
        return 2
    except ValueError as error:
        print(error, file=sys.stderr)
        return 2
    page = fill_tables(PAGE.read_text(), results)
    PAGE.write_text(page)
    chart.draw(results, CHART)
    return 0
