"""
A daily job that runs on only one host, although every host has it in its crontab::

    0 3 * * *  python cron_job.py http://kvd-1:2379 http://kvd-2:2379 http://kvd-3:2379

The lock keeps two runs from overlapping. The date of the last run stops a host whose
cron starts late, after the lock was released again. If the cluster is unreachable, the
job fails with NoResponse, so that cron reports it.
"""

import signal
import sys
from datetime import UTC, datetime

from kvd.client.sync import Client

today = datetime.now(UTC).date().isoformat()

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # clean up on docker stop
with Client(sys.argv[1:]) as client:
    try:
        held = client.lock("/jobs/report/lock", timeout=0)
    except TimeoutError as problem:
        print(f"skipped: {problem}")
        sys.exit()
    with held:
        last_run = client.get("/jobs/report/last-run")
        if last_run is not None and last_run.text >= today:
            print("skipped: the report is already done")
            sys.exit()
        print(f"writing the report for {today}")
        client.put("/jobs/report/last-run", today)
