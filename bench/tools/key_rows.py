"""The rows of the kvctl commands that read and write v3 keys."""

import json
from itertools import islice

import attrs

from bench.tools.clusters import DIRECTORIES, PREFIX, Setup
from bench.tools.shell import Run, Time, errors_of, output_of, versus_etcdctl
from bench.tools.trial import Row, Step, Trial, require_equal


def _listing(trial: Trial) -> str:
    return "".join(f"{key}\n{value}\n" for key, value in sorted(trial.keys.items()))


def _names(trial: Trial) -> str:
    return "".join(f"{key}\n\n" for key in sorted(trial.keys))


def _directories(trial: Trial) -> str:
    count = min(DIRECTORIES, len(trial.keys))
    return "".join(f"{PREFIX}{number:02}/\n" for number in range(count))


def _events(trial: Trial) -> str:
    return "".join(f"PUT\n{key}\n{value}\n" for key, value in trial.keys.items())


def _has_printed_last_value(trial: Trial) -> bool:
    last = f"{trial.fields['last_value']}\n".encode()
    with output_of(trial).open("rb") as output:
        output.seek(max(0, output_of(trial).stat().st_size - len(last)))
        return output.read() == last


def _has_printed(trial: Trial) -> bool:
    return output_of(trial).stat().st_size > 0


def _has_registered(trial: Trial) -> bool:
    return b"kvctl: registered" in errors_of(trial).read_bytes()


def _check_json(trial: Trial) -> None:
    records = json.loads(output_of(trial).read_bytes())["kvs"]
    require_equal("keys", len(records), len(trial.keys))


def check_export(trial: Trial) -> None:
    """Check that the file ``export`` has all keys."""
    _, *records, _ = map(
        json.loads, (trial.directory / "export").read_bytes().splitlines()
    )
    require_equal("export", {it["key"]: it["value"] for it in records}, trial.keys)


def _write_scratch_keys(trial: Trial) -> None:
    keys = islice(trial.keys.items(), trial.items)
    trial.cluster.load_v3({f"/{trial.fields['name']}{key}": it for key, it in keys})


def _write_history(trial: Trial) -> None:
    for number in range(trial.items):
        trial.cluster.load_v3({trial.fields["name"]: f"value-{number}"})


def _compact(command: str) -> list[Step]:
    return [
        _write_scratch_keys,
        Run("etcdctl del --prefix /{name}/ --command-timeout 300s"),
        Run("etcdctl get none -w json", r'"revision":(?P<revision>\d+)'),
        Time(f"{command} {{revision}} --command-timeout 300s"),
        Run("etcdctl get none --rev 1", "has been compacted", status=1),
    ]


# On a busy machine, the default of five seconds is too short for the large store.
_GET_ALL = f"ctl get --prefix {PREFIX} --command-timeout 300s"
_READ_ALL = Time(_GET_ALL, _listing)
_GRANT = Run("etcdctl lease grant 600", r"lease (?P<lease>\w+) granted")
_REVOKE = Run("etcdctl lease revoke {lease}")

_ON_BOTH_SETUPS = [
    versus_etcdctl(
        "kvctl get of one key",
        Time("ctl get {key}", r"\A{key}\n{value}\n", repeats=10),
        goal=5,
    ),
    versus_etcdctl("kvctl get --prefix", _READ_ALL, goal=1),
    Row(
        "kvctl export",
        [Time(f"kvctl export export --prefix {PREFIX}"), check_export],
        [Time(f"{_GET_ALL} -w json"), _check_json],
        "etcdctl get -w json",
        goal=1,
    ),
    versus_etcdctl(
        "kvctl watch --rev",
        Time(
            f"ctl watch --prefix {PREFIX} --rev 1",
            _events,
            until=_has_printed_last_value,
        ),
        goal=1.5,
    ),
    versus_etcdctl(
        "kvctl lock",
        Time("ctl lock {name} printenv ETCD_LOCK_KEY", "^{name}/", repeats=5),
        goal=14,
    ),
    versus_etcdctl(
        "kvctl put",
        Time("ctl put {name} {value}", "^OK", repeats=5),
        Run("etcdctl get {name}", "^{value}$"),
    ),
]

READS = [
    versus_etcdctl(
        "kvctl get --prefix -w json", Time(f"{_GET_ALL} -w json"), _check_json
    ),
    Row(
        "kvctl ls",
        [Time(f"kvctl ls {PREFIX}", _directories)],
        [Time(f"{_GET_ALL} --keys-only", _names)],
        "etcdctl get --keys-only",
        goal=1,
    ),
    Row(
        "kvctl du",
        [Time(f"kvctl du {PREFIX} -w json", r'"keys": ?{items}\b')],
        [_READ_ALL],
        "etcdctl get --prefix",
        goal=1,
    ),
    *_ON_BOTH_SETUPS,
    *(
        attrs.evolve(
            row, name=f"{row.name}, {Setup.SECURE.value}", setup=Setup.SECURE, goal=None
        )
        for row in _ON_BOTH_SETUPS
    ),
]

# These rows add history or discard it, so they follow all rows that read the store.
WRITES = [
    versus_etcdctl(
        "kvctl lease grant", Time("ctl lease grant 600", _GRANT.prints), _REVOKE
    ),
    versus_etcdctl(
        "kvctl lease list", _GRANT, Time("ctl lease list", "{lease}"), _REVOKE
    ),
    versus_etcdctl(
        "kvctl lease timetolive",
        _GRANT,
        Time("ctl lease timetolive {lease}", "remaining"),
        _REVOKE,
    ),
    versus_etcdctl(
        "kvctl lease keep-alive",
        _GRANT,
        Time("ctl lease keep-alive {lease}", "keepalived", until=_has_printed),
        _REVOKE,
    ),
    versus_etcdctl(
        "kvctl lease revoke",
        _GRANT,
        Time("ctl lease revoke {lease}"),
        Run("etcdctl lease timetolive {lease}", "already expired"),
    ),
    Row(
        "kvctl history",
        [_write_history, Time("kvctl history {name}", r"value-0$")],
        items=40,
    ),
    Row(
        "kvctl history --prefix of a quiet prefix",
        [
            Run("kvctl put /{name}/quiet value"),
            Time("kvctl history /{name}/ --prefix --since 1h", r"/quiet$"),
        ],
    ),
    Row(
        "kvctl undo",
        [
            _write_scratch_keys,
            Run("kvctl del --prefix /{name}/ -w json", r'"revision":(?P<revision>\d+)'),
            Time("kvctl undo {revision}", "undid revision {revision}$"),
            Run("kvctl del --prefix /{name}/", "^{items}$"),
        ],
        items=1000,
    ),
    Row(
        "kvctl register",
        [
            Time(
                "kvctl register /{name}/web/1 127.0.0.1:80 --check true --drain 0s",
                until=_has_registered,
            )
        ],
    ),
    versus_etcdctl(
        "kvctl del --prefix",
        _write_scratch_keys,
        Time("ctl del --prefix /{name}/ --command-timeout 300s", "^{items}$"),
    ),
    Row(
        "kvctl compaction",
        _compact("kvctl compaction"),
        _compact("etcdctl compaction --physical"),  # Wait, as kvctl always does.
        "etcdctl",
        items=10_000,
    ),
]
