"""
The rows of the kvctl commands for users, roles, members and diagnostics.

etcdctl prepares and checks each operation, on both kvd and etcd.
"""

from bench.tools.clusters import Setup
from bench.tools.shell import Run, Time, versus_etcdctl
from bench.tools.trial import Row, Step, Trial
from tests.support.servers import HOST, call_v3, free_ports

# Commands that have no row, with the reasons.
NOT_TIMED = {
    "user passwd": "It prompts on a terminal, and then does the work of user add.",
    "backup take-over": "It only writes a record to another cluster's archive.",
}

LACKS_NAME = r"\A(?![\s\S]*{name})"
ADD_USER = Run("etcdctl user add {name}:secret")
ADD_ROLE = Run("etcdctl role add {name}")
_GRANT_ROLE = "user grant-role {name} {name}"
_GRANT_PERMISSION = "role grant-permission {name} read /granted"
_ADD_ROOT = [
    Run("etcdctl user add root:secret"),
    Run("etcdctl user grant-role root root"),
]
_DISABLE_AUTH = "auth disable --user root:secret"
_DELETE_ROOT = Run("etcdctl user delete root")
_ADD_MEMBER = "member add {name} --peer-urls {peer_url}"
_FIND_MEMBER = Run("etcdctl member list", r"^(?P<member>\w+), .*{peer_url}")
_REMOVE_MEMBER = Run("etcdctl member remove {member}")


def command_row(line: str, *steps: Step, setup: Setup = Setup.SINGLE) -> Row:
    """Return the row of a command that kvctl shares with etcdctl."""
    api = "--api 2 " if setup.api == "2" else ""
    return versus_etcdctl(f"kvctl {api}{line}", *steps, setup=setup)


def _choose_peer_url(trial: Trial) -> None:
    trial.fields["peer_url"] = f"https://{HOST}:{free_ports(1)[0]}"


def _choose_follower(trial: Trial) -> None:
    member = trial.cluster.first
    leader = call_v3(member, "maintenance/status")["leader"]
    members = call_v3(member, "cluster/member/list")["members"]
    follower = next(it["ID"] for it in members if it["ID"] != leader)
    trial.fields |= {"follower": f"{int(follower):x}", "follower_decimal": follower}


_ACCOUNTS = [
    command_row(
        "user add", Time("ctl user add {name}:secret"), Run("etcdctl user get {name}")
    ),
    command_row("user get", ADD_USER, Time("ctl user get {name}", "{name}")),
    command_row("user list", ADD_USER, Time("ctl user list", "{name}")),
    command_row(
        "user delete",
        ADD_USER,
        Time("ctl user delete {name}"),
        Run("etcdctl user list", LACKS_NAME),
    ),
    command_row(
        "user grant-role",
        ADD_USER,
        ADD_ROLE,
        Time(f"ctl {_GRANT_ROLE}"),
        Run("etcdctl user get {name}", "Roles: {name}"),
    ),
    command_row(
        "user revoke-role",
        ADD_USER,
        ADD_ROLE,
        Run(f"etcdctl {_GRANT_ROLE}"),
        Time("ctl user revoke-role {name} {name}"),
        Run("etcdctl user get {name}", "Roles:$"),
    ),
    command_row(
        "role add", Time("ctl role add {name}"), Run("etcdctl role get {name}")
    ),
    command_row("role get", ADD_ROLE, Time("ctl role get {name}", "{name}")),
    command_row("role list", ADD_ROLE, Time("ctl role list", "{name}")),
    command_row(
        "role delete",
        ADD_ROLE,
        Time("ctl role delete {name}"),
        Run("etcdctl role list", LACKS_NAME),
    ),
    command_row(
        "role grant-permission",
        ADD_ROLE,
        Time(f"ctl {_GRANT_PERMISSION}"),
        Run("etcdctl role get {name}", "/granted"),
    ),
    command_row(
        "role revoke-permission",
        ADD_ROLE,
        Run(f"etcdctl {_GRANT_PERMISSION}"),
        Time("ctl role revoke-permission {name} /granted"),
        Run("etcdctl role get {name}", r"KV Read:\nKV Write:"),
    ),
    command_row("auth status", Time("ctl auth status", "Status: false")),
    command_row(
        "auth enable",
        *_ADD_ROOT,
        Time("ctl auth enable"),
        Run("etcdctl get {key}", "user name is empty", status=1),
        Run(f"etcdctl {_DISABLE_AUTH}"),
        _DELETE_ROOT,
    ),
    command_row(
        "auth disable",
        *_ADD_ROOT,
        Run("etcdctl auth enable"),
        Time(f"ctl {_DISABLE_AUTH}"),
        _DELETE_ROOT,
    ),
]

_MEMBERS = [
    command_row("member list", Time("ctl member list", "m3"), setup=Setup.SECURE),
    command_row(
        "endpoint health", Time("ctl endpoint health", "is healthy"), setup=Setup.SECURE
    ),
    *(
        Row(
            f"kvctl {ours}",
            [Time(f"kvctl {ours}", prints)],
            [Time(f"etcdctl {theirs}", "127.0.0.1")],
            f"etcdctl {theirs}",
            Setup.SECURE,
        )
        for ours, prints, theirs in (
            ("status", "3 of 3", "endpoint status"),
            ("cluster-health", "cluster is healthy", "endpoint health"),
        )
    ),
    Row("kvctl check", [Time("kvctl check", "3 of 3")], setup=Setup.SECURE),
    Row(
        "kvctl top",
        [Time("kvctl top --once --interval 100ms", "^m3")],
        setup=Setup.SECURE,
    ),
    command_row(
        "move-leader",
        _choose_follower,
        Time("ctl move-leader {follower}"),
        Run("etcdctl endpoint status -w json", '"leader":{follower_decimal}'),
        setup=Setup.SECURE,
    ),
    command_row(
        "member add",
        _choose_peer_url,
        Time(f"ctl {_ADD_MEMBER}"),
        _FIND_MEMBER,
        _REMOVE_MEMBER,
        setup=Setup.SECURE,
    ),
    command_row(
        "member update",
        _choose_peer_url,
        Run(f"etcdctl {_ADD_MEMBER} --learner"),
        _FIND_MEMBER,
        _choose_peer_url,
        Time("ctl member update {member} --peer-urls {peer_url}"),
        _FIND_MEMBER,
        _REMOVE_MEMBER,
        setup=Setup.SECURE,
    ),
    command_row(
        "member remove",
        _choose_peer_url,
        Run(f"etcdctl {_ADD_MEMBER} --learner"),
        _FIND_MEMBER,
        Time("ctl member remove {member}"),
        Run("etcdctl member list", r"\A(.*\n){{3}}\Z"),
        setup=Setup.SECURE,
    ),
]

ROWS = [
    *_ACCOUNTS,
    *_MEMBERS,
    command_row("alarm list", Time("ctl alarm list", r"\A\Z")),
    command_row("alarm disarm", Time("ctl alarm disarm", r"\A\Z")),
    command_row("help", Time("ctl help", "move-leader")),
    *(
        command_row(
            f"completion {shell}", Time(f"ctl completion {shell}", "completion")
        )
        for shell in ("bash", "zsh", "fish")
    ),
    Row(
        "kvctl completion candidates",
        [Time("kvctl completion candidates -- get /data/", "/data/00/")],
    ),
    Row("kvctl certificates", [Time("kvctl certificates --client app", "client-app")]),
]
