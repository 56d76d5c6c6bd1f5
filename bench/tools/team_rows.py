"""The rows of ``kvctl auth apply`` and ``drain``, and of a queue with paused jobs."""

import json
from base64 import b64encode
from collections.abc import Iterable
from itertools import batched

from bench.tools.client_rows import Workload
from bench.tools.clusters import Setup
from bench.tools.shell import Run, Time
from bench.tools.trial import Row, Trial
from tests.support.servers import Implementation, call_v3

_USERS_PER_ROLE = 5
_PUTS_IN_TXN = 100
_INSTANCE = "/{name}/web/1"
_DRAIN = f"kvctl drain {_INSTANCE} --absent"


def _create_accounts(trial: Trial) -> None:
    """Create a user for each item and their roles, and write them to a file."""
    member, count = trial.cluster.first, trial.items
    roles = {
        f"team-{number}": [{"access": "readwrite", "prefix": f"/team-{number}/"}]
        for number in range(1 + (count - 1) // _USERS_PER_ROLE)
    }
    users = {f"user-{it}": [f"team-{it // _USERS_PER_ROLE}"] for it in range(count)}
    for role in roles:
        trial.cleanup.callback(call_v3, member, "auth/role/delete", role=role)
    for user in users:
        # Hashing a password for each user would take a minute.
        call_v3(member, "auth/user/add", name=user, options={"no_password": True})
        trial.cleanup.callback(call_v3, member, "auth/user/delete", name=user)
    document = json.dumps({"roles": roles, "users": users})
    (trial.directory / "accounts.yml").write_text(document)
    Run("kvctl auth apply accounts.yml")(trial)


def _put_all(trial: Trial, keys: Iterable[str], value: str) -> None:
    def encode(text: str) -> str:
        return b64encode(text.encode()).decode()

    puts = ({"request_put": {"key": encode(it), "value": encode(value)}} for it in keys)
    for batch in batched(puts, _PUTS_IN_TXN, strict=False):
        call_v3(trial.cluster.first, "kv/txn", success=batch)


def _put_jobs(trial: Trial, section: str, first: int) -> None:
    prefix = f"/{trial.fields['name']}/{section}/"
    names = (f"{prefix}{first + it:020}-{it:016x}" for it in range(trial.items))
    _put_all(trial, names, "job")


def _add_paused_jobs(trial: Trial) -> None:
    """Write what the workers would leave: each job, its claim, and then its pause."""
    for section in ("items", "claims", "claims"):
        _put_jobs(trial, section, 0)


def _add_jobs(trial: Trial) -> None:
    _put_jobs(trial, "items", trial.items)


_TAKE = Workload("asyncio", "take")

ROWS = [
    *(
        Row(name, [_create_accounts, step], setup=Setup.SOURCE, items=1000)
        for name, step in (
            (
                "kvctl auth apply of an unchanged file",
                Time("kvctl auth apply accounts.yml", "kvctl: 0 changes made"),
            ),
            ("kvctl auth export", Time("kvctl auth export", r"user-1: \[team-0\]")),
            ("kvctl auth who-can", Time("kvctl auth who-can /team-0/a", "^user-1 ")),
        )
    ),
    Row("kvctl drain", [Time(_DRAIN, "^drained")], setup=Setup.SOURCE),
    Row(
        "kvctl undrain",
        [Run(_DRAIN), Time(f"kvctl undrain {_INSTANCE}", "^undrained")],
        setup=Setup.SOURCE,
    ),
    Row(
        "asyncio client: take behind paused jobs",
        [_add_paused_jobs, _add_jobs, _TAKE],
        [_add_jobs, _TAKE],
        "no paused jobs",
        Setup.SOURCE,
        items=1000,
        peer_server=Implementation.KVD,
        goal=4,
    ),
]
