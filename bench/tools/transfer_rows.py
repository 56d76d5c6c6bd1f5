"""The rows of the commands that copy many keys: backups, imports and migrations."""

import base64
import json
from itertools import islice

from bench.tools.clusters import PREFIX, Setup, run_cluster
from bench.tools.shell import Run, Time, output_of
from bench.tools.trial import Row, Step, Trial, require_equal
from tests.support.servers import ADVERTISED_PEER_URL, Implementation, call_v3

_TEMPLATE = f"""\
{{% for key, value in items("{PREFIX}") %}}{{{{ value }}}}
{{% endfor %}}"""
# This one also measures the checks on conditions and on the operands of filters.
_FILTERED_TEMPLATE = f"""\
{{% for key, value in items("{PREFIX}") if value != "" %}}\
{{{{ (value ~ "") | trim | tojson | from_json | b64encode | b64decode }}}}
{{% endfor %}}"""


def _start_target(trial: Trial) -> None:
    """Start a member on the directory ``m1/data``. Its CPU time also counts."""
    source = trial.cluster
    trial.target = trial.cleanup.enter_context(
        run_cluster(
            source.first.implementation, Setup.SINGLE, source.etcd, trial.directory
        )
    )
    trial.servers.append(trial.target.first)
    trial.fields["target"] = trial.target.first.url


def _check_target(trial: Trial) -> None:
    assert trial.target is not None
    require_equal("the copy", trial.target.read_v3(), trial.keys)


def _has_mirrored(trial: Trial) -> bool:
    """make-mirror copies keys in their sorted order, and then waits for changes."""
    assert trial.target is not None
    last = base64.b64encode(max(trial.keys).encode()).decode()
    return "kvs" in call_v3(trial.target.first, "kv/range", key=last)


def _write_files(trial: Trial) -> None:
    for key, value in islice(trial.keys.items(), trial.items):
        file = trial.directory / "source" / key.removeprefix(PREFIX)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(value)


def _write_document(trial: Trial) -> None:
    """Write YAML, the slowest format, with ten leaves in each object."""
    lines = []
    for number, value in enumerate(islice(trial.keys.values(), trial.items)):
        if number % 10 == 0:
            lines.append(f"group{number}:\n")
        lines.append(f"  name{number}: {json.dumps(value)}\n")
    (trial.directory / "source.yaml").write_text("".join(lines))


def _write_template(trial: Trial) -> None:
    (trial.directory / "template").write_text(_TEMPLATE)


def _write_filtered_template(trial: Trial) -> None:
    (trial.directory / "template").write_text(_FILTERED_TEMPLATE)


def _check_rendered(trial: Trial) -> None:
    values = [value for _, value in sorted(trial.keys.items())]
    require_equal("output", (trial.directory / "output").read_text().split(), values)


def _check_variables(trial: Trial) -> None:
    lines = output_of(trial).read_text().splitlines()
    values = [it.partition("=")[2] for it in lines if it.startswith("BENCH_")]
    require_equal("the variables", sorted(values), sorted(_settings(trial).values()))


def _check_values(trial: Trial) -> None:
    values = output_of(trial).read_text().split()[1::2]
    require_equal("the values", sorted(values), sorted(_settings(trial).values()))


def _settings(trial: Trial) -> dict[str, str]:
    values = enumerate(islice(trial.keys.values(), trial.items))
    return {f"/{trial.fields['name']}/name{number}": it for number, it in values}


def _exec_steps(line: str, check: Step) -> list[Step]:
    return [
        lambda trial: trial.cluster.load_v3(_settings(trial)),
        Time(line, repeats=5),
        check,
        Run("etcdctl del --prefix /{name}/", "^{items}$"),
    ]


_SAVE, _SAVE_ETCD = "kvctl backup save backup", "etcdctl snapshot save backup"
_VERIFY, _VERIFY_ETCD = "kvctl backup verify backup", "etcdutl snapshot status backup"
# Other rows leave a few keys of their own.
_HAS_KEYS = r"\b[1-9][\d,]* keys"
_HAS_KEYS_ETCD = r"^\w+, \d+, [1-9]\d*, "
# The directory and the name are those of the member that ``_start_target`` starts.
_RESTORE = "restore backup --data-dir m1/data --name m1"
_PEERS = (
    f"--initial-cluster m1={ADVERTISED_PEER_URL} "
    f"--initial-advertise-peer-urls {ADVERTISED_PEER_URL}"
)
_EXPORT = Run(f"kvctl export export --prefix {PREFIX}")
_SNAPSHOT = [Time(_SAVE_ETCD), Run(_VERIFY_ETCD, _HAS_KEYS_ETCD)]
_MIRROR: list[Step] = [
    _start_target,
    Time(f"etcdctl make-mirror --prefix {PREFIX} {{target}}", until=_has_mirrored),
    _check_target,
]


def _copy_row(name: str, line: str, goal: float | None = None) -> Row:
    steps: list[Step] = [_EXPORT, _start_target, Time(line), _check_target]
    return Row(name, steps, _MIRROR, "etcdctl make-mirror", Setup.SOURCE, goal=goal)


ROWS = [
    Row(
        "kvctl backup save",
        [Time(_SAVE), Run(_VERIFY, _HAS_KEYS)],
        _SNAPSHOT,
        "etcdctl snapshot save",
        goal=1.5,
    ),
    Row(
        "kvctl backup verify",
        [Run(_SAVE), Time(_VERIFY, _HAS_KEYS)],
        [Run(_SAVE_ETCD), Time(_VERIFY_ETCD, _HAS_KEYS_ETCD)],
        "etcdutl snapshot status",
    ),
    Row(
        "kvctl backup list",
        [
            Run("kvctl backup save file://{directory}/archive"),
            Time("kvctl backup list file://{directory}/archive", r"\d\d:\d\d:\d\d"),
        ],
    ),
    Row(
        "kvd backup",
        [
            Time("kvd backup --data-dir {data_dir} --backup-dir backup"),
            Run(_VERIFY, _HAS_KEYS),
        ],
        _SNAPSHOT,
        "etcdctl snapshot save",
    ),
    Row(
        "kvd restore",
        [
            Run(_SAVE),
            Time(f"kvd {_RESTORE} --only-member"),
            _start_target,
            _check_target,
        ],
        [
            Run(_SAVE_ETCD),
            Time(f"etcdutl snapshot {_RESTORE} {_PEERS}"),
            _start_target,
            _check_target,
        ],
        "etcdutl snapshot restore",
        goal=2.5,
    ),
    _copy_row("kvctl import", "kvctl import export --endpoints {target}"),
    _copy_row(
        "kvctl import --unordered",
        "kvctl import export --unordered --endpoints {target}",
        goal=0.25,
    ),
    _copy_row(
        "kvctl move",
        "kvctl move --from {endpoint} --to {target} --when-equal --quiet 200ms",
    ),
    Row(
        "kvctl render",
        [
            _write_template,
            Time(f"kvctl render template output --prefix {PREFIX}"),
            _check_rendered,
        ],
        setup=Setup.SOURCE,
    ),
    Row(
        "kvctl render, with filters",
        [
            _write_filtered_template,
            Time(f"kvctl render template output --prefix {PREFIX}"),
            _check_rendered,
        ],
        setup=Setup.SOURCE,
    ),
    Row(
        "kvctl exec",
        _exec_steps(
            "kvctl exec --prefix /{name}/ --env-prefix BENCH_ -- env", _check_variables
        ),
        _exec_steps("kvctl get --prefix /{name}/", _check_values),
        "kvctl get --prefix",
        Setup.SOURCE,
        items=1000,
        peer_server=Implementation.KVD,
    ),
    Row(
        "kvctl apply",
        [
            _write_files,
            Time("kvctl apply source /{name}/"),
            Run("etcdctl del --prefix /{name}/", "^{items}$"),
        ],
        setup=Setup.SOURCE,
        items=3000,
    ),
    Row(
        "kvctl apply --format yaml",
        [
            _write_document,
            Time("kvctl apply source.yaml /{name}/ --format yaml"),
            Run("etcdctl del --prefix /{name}/", "^{items}$"),
        ],
        setup=Setup.SOURCE,
        items=4000,
    ),
]
