"""
The table of all commands, in the order in which help lists them; parsing, help and completion
are made from it.

A module of commands exports ``RUN``: its functions, by the words of their commands.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

from kvd.kvctl import (
    accounts,
    certificates,
    keys,
    members,
    watch_commands,
)
from kvd.kvctl.command import Command, Run, commands_of
from kvd.kvctl.flags import flags_of

if TYPE_CHECKING:
    from kvd.kvctl.context import Context

GLOBAL_FLAGS: Final = flags_of(
    """\
--api version               the API of the keys: 2 or 3 (default: KVCTL_API, ETCDCTL_API, or 2)
--debug                     print each request to standard error, as a curl command line
--no-sync                   use the given endpoints only, not those that members advertise
--output, -o, --write-out, -w format=simple  output format: simple, extended (v2 only) or json
--discovery-srv, -D domain  find the endpoints in this domain's DNS SRV records
--insecure-discovery        also use SRV records of endpoints without TLS
--peers, -C urls            an old name of --endpoints
--endpoint urls             an old name of --endpoints
--endpoints urls            client URLs of the members, separated by commas (default: http://127.0.0.1:2379,http://127.0.0.1:4001)
--cert-file, --cert file            client certificate
--key-file, --key file             private key of the client certificate
--ca-file, --cacert file              CA certificates that verify the servers' certificates
--username, -u, --user name[:password]  user name and password; kvctl prompts for a missing password
--timeout duration=2s       time limit for the answer of an endpoint
--total-timeout, --command-timeout duration=5s  time limit for the whole command, except a watch
--response-bytes-max bytes=1073741824  size limit of an answer""".splitlines()
)
HELP_FLAG, VERSION_FLAG = flags_of(
    ("--help, -h  show this help", "--version, -v  show the version")
)
HELP: Final = Command(
    "help", "list all commands, or explain one", arguments="[command]", aliases=("h",)
)
_ABOUT_VALUE: Final = """
    A value that begins with a dash is taken for a flag. Write two dashes before the key:

      kvctl {} -- <key> <value>

    Without a value, all of standard input is the value, with its last line end."""
_PERMISSION: Final = """\
    --path path               a key, or a prefix of keys followed by an asterisk
    --read                    permission to read
    --write                   permission to write
    --readwrite, --rw         permission to read and write"""
_COMMANDS: Final = f"""
backup                        back up the data of a kvd member
    --data-dir folder         the member's data folder; it may be running
    --wal-dir folder          the member's log, if it has a wal-dir of its own
    --backup-dir folder       a folder that does not exist yet or is empty
    --backup-wal-dir folder   a separate folder for the backup's log
    --keep number             name the backup by its date, in backup-dir, and keep only this many there, the newest
    --with-v3                 accepted for compatibility with etcdctl: a backup always has the keys of both APIs
cluster-health                check the health of the members and of the cluster
    --forever, -f             check again every 10 seconds, until interrupted
mk <key> <value>              create a key; fail if it exists
    --in-order                create a key with a generated name below <key>, in order of creation
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
{_ABOUT_VALUE.format("mk")}
mkdir <key>                   create a directory; fail if it exists
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
rm <key>                      remove a key or a directory
    --dir                     also remove a directory, if it is empty
    --recursive, -r           remove a directory with everything in it
    --with-value value        only if the key has this value
    --with-index index        only if the key has this modified index
rmdir <key>                   remove a key or an empty directory
get <key>                     show the value of a key
    --sort                    sort the listed keys by name
    --quorum, -q              read through the leader and a majority: never stale
ls [key]                      list a directory
    --sort                    sort the listed keys by name
    --recursive, -r           list subdirectories, too
    -p                        append a slash to directories
    --quorum, -q              read through the leader and a majority: never stale
    --tree                    draw everything below the directory as a tree
    --values                  as --tree, with the beginning of each value
set <key> <value>             set the value of a key
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
    --swap-with-value value   only if the key has this value
    --swap-with-index index   only if the key has this modified index
{_ABOUT_VALUE.format("set")}
setdir <key>                  create a directory, or change the ttl of an existing one
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
update <key> <value>          change the value of an existing key
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
{_ABOUT_VALUE.format("update")}
updatedir <key>               change the ttl of an existing directory
    --ttl seconds             time to live in seconds, then it is removed; 0: no limit
watch <key>                   wait for a change of a key
    --forever, -f             go on after the first change, until CTRL+C
    --after-index index       start with the first change after this index
    --recursive, -r           include everything below the key
exec-watch <key> <command> [args...]  run a command for each change of a key, until CTRL+C
    --after-index index       start with the first change after this index
    --recursive, -r           include everything below the key

    The command finds the change in its environment: ETCD_WATCH_ACTION, ETCD_WATCH_KEY,
    ETCD_WATCH_VALUE and ETCD_WATCH_MODIFIED_INDEX. Two dashes before the command keep its own
    flags from being read:

      kvctl exec-watch --recursive /key -- sh -c 'echo "$ETCD_WATCH_KEY"'
member                        list, add, remove and update members
member list                   list all members and the leader
member add <name> <peerURL>   add a new member, before it is started
member remove <memberID>      remove a member; it stops then
member update <memberID> <peerURLs>  change the peer URLs of a member
user                          manage users
user add <user>[:password]    create a user, or set the password of an existing one
user get <user>               show a user's roles
user list                     list all users
user remove <user>            remove a user
user grant <user>             grant roles to a user
    --roles role...           a role's name; may be given several times
user revoke <user>            revoke roles from a user
    --roles role...           a role's name; may be given several times
user passwd <user>            change a user's password
role                          manage roles and their permissions
role add <role>               create a role, without permissions
role get <role>               show a role's permissions
role list                     list all roles
role remove <role>            remove a role
role grant <role>             grant a role permission to read or write a path
{_PERMISSION}
role revoke <role>            revoke a role's permission to read or write a path
{_PERMISSION}
auth                          enable or disable authentication
auth enable                   enable authentication; the user root must exist
auth disable                  disable authentication; every client may do everything
top                           show state and load of all members, refreshed continuously
    --once                    print one table and exit, as without a terminal
    --interval duration=2s    time between two refreshes
check                         diagnose the cluster: members, disks, clocks, names, certificates
    --data-dir folder         also measure the disk under this folder, with a small file
    --config file             check this configuration file of a member before it starts; the cluster, too, if --endpoints are given

    Ends with 1 if there is a problem; warnings alone are 0.
bench [put|get|quorum-get|mixed]  benchmark the cluster
    --clients number=64       number of concurrent clients
    --total number=10000      number of requests
    --seconds duration        duration in seconds, instead of --total
    --size bytes=256          size of a value in bytes
    --keys number=1000        number of different keys

    Other clients of the cluster wait meanwhile. Ends with 4 if a request failed.
export <file>|-               export a tree of keys to a file
    --prefix key=/            key or directory to export
    --piecewise               read one directory after the other
    --wait duration=10m       time limit for an answer

    The export shows the whole tree at one moment, unless it is read piecewise. Hidden keys
    are left out, and so are the keys of the v3 API.
import <file>|-               import keys from a file of kvctl export
    --prefix key              import below this key, not below the exported one
    --overwrite               replace keys that exist with other content
    --skip                    keep keys that exist with other content
    --lossy                   also import values that the export could not read exactly
    --dry-run                 only print what would be done
    --jobs number=16          number of concurrent requests

    Without --overwrite or --skip the import stops at a key that exists with other content.
move                          move all keys to another cluster while programs go on writing
    --from urls               client URLs of all members to read from; nothing is written there
    --to urls                 client URLs of all members to write to
    --when-equal              switch as soon as the target has everything, not when Enter is pressed
    --quiet duration=2s       time without a write after which the writers count as stopped
    --delete-others           the target may lose the keys that it has before
    --only api                only the keys of this API: 2 or 3
    --hidden key...           also this hidden key of the v2 API, with all below it; may be repeated
    --v2-to-v3 key            copy this directory to keys of the v3 API, in the cluster of --endpoints
    --from-user name[:password]  user of the source; kvctl prompts for a missing password
    --from-cacert file        CA certificates that verify the source's members
    --from-cert file          client certificate for the source
    --from-key file           private key of that certificate
    --to-user name[:password]  user of the target; kvctl prompts for a missing password
    --to-cacert file          CA certificates that verify the target's members
    --to-cert file            client certificate for the target
    --to-key file             private key of that certificate

    It copies, follows the changes, and waits for the switch: then stop the writers. It ends when
    both sides are equal, with 0, or with 1 if some keys are not. Interrupted, it may be begun again.
completion <bash|zsh|fish>    print a completion script for a shell
certificates [folder]         create a certificate authority, and certificates for members and clients
    --host host...            a name or address of a member, besides localhost; may be repeated
    --client name...          make a client certificate with this common name; may be repeated
    --revoke name...          revoke the certificate client-NAME.pem, for good; may be repeated
    --days days=365           how long the certificates are valid
    --renew                   renew the certificates of members, and of the clients named by --client

    The files are written to the folder certificates, or to another one. Run again, it keeps
    existing files and makes missing ones. Revoked certificates stay revoked.
"""  # noqa: S608 -- no SQL


def later(module: str) -> Run:
    """
    The function ``run`` of a module that is loaded when its command runs.

    :param module: its name below ``kvd.kvctl``; with a dot before it, below ``kvd``.
    """

    def run(context: Context) -> int:
        status: int = import_module(f".{module}", __package__).run(context)
        return status

    return run


def program_of(api: str) -> Command:
    """The program with the commands of this API: ``2`` or ``3``."""
    if api == "2":
        return PROGRAM
    program: Command = import_module("kvd.kvctl.v3.table").PROGRAM
    return program


PROGRAM: Final = Command(
    "kvctl",
    "a command line for kvd, and for the v2 API of kvd and etcd",
    flags=(*GLOBAL_FLAGS, HELP_FLAG, VERSION_FLAG),
    subcommands=(
        *commands_of(
            _COMMANDS,
            {
                "backup": later(".backup"),
                "certificates": certificates.run,
                **keys.RUN,
                **watch_commands.RUN,
                **members.RUN,
                **accounts.RUN,
                "top": later("top"),
                "check": later("check.command"),
                "bench": later("bench.command"),
                "export": later("transfer.export_command"),
                "import": later("transfer.import_command"),
                "move": later("move.command"),
                "completion": later("completion"),
            },
        ),
        HELP,
    ),
)
