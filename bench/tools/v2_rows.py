"""The rows of the kvctl commands for the v2 API."""

from functools import partial

from bench.tools.admin_rows import ADD_ROLE, ADD_USER, LACKS_NAME, command_row
from bench.tools.clusters import PREFIX, Setup
from bench.tools.key_rows import check_export
from bench.tools.shell import Run, Time, output_of
from bench.tools.trial import Row, Step, Trial, require_equal

_row = partial(command_row, setup=Setup.V2)
_SET = Run("etcdctl set /{name} old")
_MKDIR = Run("etcdctl mkdir /{name}")
_IS_WRITTEN = Run("etcdctl get /{name}", "^{value}$")
_IS_DIRECTORY = Run("etcdctl ls -p /", "^/{name}/$")
_IS_GONE = Run("etcdctl ls /", LACKS_NAME)
# Leaves the index before a change of the key.
_CHANGE = [
    Run("etcdctl -o extended set /{name} old", r"^Index: (?P<index>\d+)"),
    Run("etcdctl set /{name} {value}"),
]
_GRANT_ROLE = "user grant {name} --roles {name}"
_PERMISSION = "{name} --path /granted --read"
_ADD_ROOT = Run("etcdctl user add root:secret")
_DISABLE_AUTH = "--username=root:secret auth disable"
_DELETE_ROOT = Run("etcdctl user remove root")
_EXPORT = f"kvctl export export --prefix {PREFIX}"


def _check_listing(trial: Trial) -> None:
    names = output_of(trial).read_text().split()
    require_equal("keys", {it for it in names if it[-1] != "/"}, trial.keys.keys())


def _has_printed_value(trial: Trial) -> bool:
    return trial.fields["value"] in output_of(trial).read_text()


def _exec_watch(program: str, arguments: str) -> list[Step]:
    line = f"{program} exec-watch --after-index {{index}} {arguments}"
    return [*_CHANGE, Time(line, until=_has_printed_value)]


_KEYS = [
    _row("get", Time("ctl get {key}", "^{value}$", repeats=5)),
    _row("ls --recursive", Time(f"ctl ls --recursive -p {PREFIX}"), _check_listing),
    Row("kvctl --api 2 export", [Time(_EXPORT), check_export], setup=Setup.V2),
    Row(
        "kvctl --api 2 du",
        [Time(f"kvctl --output=json du {PREFIX}", r'"keys": ?{items}\b')],
        setup=Setup.V2,
    ),
    _row("set", Time("ctl set /{name} {value}"), _IS_WRITTEN),
    _row("mk", Time("ctl mk /{name} {value}"), _IS_WRITTEN),
    _row("update", _SET, Time("ctl update /{name} {value}"), _IS_WRITTEN),
    _row("rm", _SET, Time("ctl rm /{name}"), _IS_GONE),
    _row("mkdir", Time("ctl mkdir /{name}"), _IS_DIRECTORY),
    _row("setdir", Time("ctl setdir /{name}"), _IS_DIRECTORY),
    # The same command of etcdctl 3.5 fails.
    Row(
        "kvctl --api 2 updatedir",
        [
            _MKDIR,
            Time("kvctl updatedir --ttl 3600 /{name}"),
            Run("etcdctl -o json ls /{name}", '"ttl":'),
        ],
        setup=Setup.V2,
    ),
    _row("rmdir", _MKDIR, Time("ctl rmdir /{name}"), _IS_GONE),
    _row(
        "watch", *_CHANGE, Time("ctl watch --after-index {index} /{name}", "^{value}$")
    ),
    Row(
        "kvctl --api 2 exec-watch",
        _exec_watch("kvctl", "/{name} -- printenv ETCD_WATCH_VALUE"),
        _exec_watch("etcdctl", "-- printenv ETCD_WATCH_VALUE /{name}"),
        "etcdctl",
        Setup.V2,
    ),
    Row(
        "kvctl --api 2 import --unordered",
        [
            Run(_EXPORT),
            Time(
                "kvctl import export --unordered --prefix /{name}", "^{items} created"
            ),
        ],
        setup=Setup.V2,
    ),
]

_ACCOUNTS = [
    _row(
        "user add", Time("ctl user add {name}:secret"), Run("etcdctl user get {name}")
    ),
    _row("user get", ADD_USER, Time("ctl user get {name}", "{name}")),
    _row("user list", ADD_USER, Time("ctl user list", "{name}")),
    _row(
        "user remove",
        ADD_USER,
        Time("ctl user remove {name}"),
        Run("etcdctl user list", LACKS_NAME),
    ),
    _row(
        "user grant",
        ADD_USER,
        ADD_ROLE,
        Time(f"ctl {_GRANT_ROLE}"),
        Run("etcdctl user get {name}", "Roles: +{name}"),
    ),
    _row(
        "user revoke",
        ADD_USER,
        ADD_ROLE,
        Run(f"etcdctl {_GRANT_ROLE}"),
        Time("ctl user revoke {name} --roles {name}"),
        Run("etcdctl user get {name}", "Roles: *$"),
    ),
    _row("role add", Time("ctl role add {name}"), Run("etcdctl role get {name}")),
    _row("role get", ADD_ROLE, Time("ctl role get {name}", "{name}")),
    _row("role list", ADD_ROLE, Time("ctl role list", "{name}")),
    _row(
        "role remove",
        ADD_ROLE,
        Time("ctl role remove {name}"),
        Run("etcdctl role list", LACKS_NAME),
    ),
    _row(
        "role grant",
        ADD_ROLE,
        Time(f"ctl role grant {_PERMISSION}"),
        Run("etcdctl role get {name}", "/granted"),
    ),
    _row(
        "role revoke",
        ADD_ROLE,
        Run(f"etcdctl role grant {_PERMISSION}"),
        Time(f"ctl role revoke {_PERMISSION}"),
        Run("etcdctl role get {name}", r"KV Read:\nKV Write:"),
    ),
    _row(
        "auth enable",
        _ADD_ROOT,
        Time("ctl auth enable", "Enabled"),
        Run(f"etcdctl {_DISABLE_AUTH}"),
        _DELETE_ROOT,
    ),
    _row(
        "auth disable",
        _ADD_ROOT,
        Run("etcdctl auth enable"),
        Time(f"ctl {_DISABLE_AUTH}"),
        _DELETE_ROOT,
    ),
]

ROWS = [*_KEYS, *_ACCOUNTS]
