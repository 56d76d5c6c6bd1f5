"""
Declares all kvctl commands, in the order in which help lists them.

Parsing, help and completion are derived from this table. Each command module exports
``HANDLERS``, which maps full command names to functions.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl import accounts, certificates, keys, members, watch_commands
from kvd.cli.kvctl.command import Command, CommandHandler, parse_commands
from kvd.cli.kvctl.flags import GLOBAL_FLAGS, parse_flag_declarations

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

HELP_FLAG, VERSION_FLAG = parse_flag_declarations(
    ("--help, -h  show this help", "--version, -v  show the version")
)
HELP: Final = Command(
    "help",
    "list the commands, or show help for one",
    arguments="[command]",
    aliases=("h",),
)
_VALUE_HELP: Final = """
    If the value starts with a dash, put -- before the key so that it is not parsed as a flag:

      kvctl {} -- <key> <value>

    If the value is omitted, it is read from standard input, including any trailing newline."""  # noqa: E501
_PERMISSION: Final = """\
    --path path               a key, or a key prefix followed by *
    --read                    permission to read
    --write                   permission to write
    --readwrite, --rw         permission to read and write"""
_COMMANDS: Final = f"""
backup                        copy the data directory of a member, or save, list and verify backups
    --data-dir directory      the member's data directory; the member may be running
    --wal-dir directory       the member's WAL directory, if it is separate
    --backup-dir directory    where to write the backup; must be empty or not exist
    --backup-wal-dir directory  a separate directory for the backup's WAL
    --keep number             write a timestamped backup in --backup-dir and keep only this many of the newest
    --with-v3                 ignored, for compatibility with etcdctl; a backup always includes v2 and v3 keys
backup save <file>|<url>      save all data over the network, to a file or an archive
    The backup has the keys of both APIs, leases, users and roles. It needs the root role.
    A URL is s3://BUCKET/PREFIX or file:///PATH. Restore it with kvd restore --from.
backup list <url>             show the times and revisions that an archive can restore
backup verify <url>           replay an archive, and compare its checksum with the cluster's
    --offline                 only replay the archive; do not contact a cluster
cluster-health                check the health of the members and of the cluster
    --forever, -f             check again every 10 seconds, until interrupted
mk <key> <value>              create a key; fail if it exists
    --in-order                create a key with an increasing, generated name in the directory <key>
    --ttl seconds             TTL in seconds; 0 means no expiration
{_VALUE_HELP.format("mk")}
mkdir <key>                   create a directory; fail if it exists
    --ttl seconds             TTL in seconds; 0 means no expiration
rm <key>                      remove a key or a directory
    --dir                     also remove a directory, if it is empty
    --recursive, -r           remove a directory and its contents
    --with-value value        only if the key has this value
    --with-index index        only if the key has this modified index
rmdir <key>                   remove a key or an empty directory
get <key>                     show the value of a key
    --sort                    sort the listed keys by name
    --quorum, -q              use a linearizable read, which is never stale
ls [key]                      list a directory
    --sort                    sort the listed keys by name
    --recursive, -r           list subdirectories, too
    -p                        append a slash to directories
    --quorum, -q              use a linearizable read, which is never stale
    --tree                    show the directory recursively as a tree
    --values                  like --tree, and show the start of each value
set <key> <value>             set the value of a key
    --ttl seconds             TTL in seconds; 0 means no expiration
    --swap-with-value value   only if the key has this value
    --swap-with-index index   only if the key has this modified index
{_VALUE_HELP.format("set")}
setdir <key>                  create a directory, or change the TTL of an existing one
    --ttl seconds             TTL in seconds; 0 means no expiration
update <key> <value>          change the value of an existing key
    --ttl seconds             TTL in seconds; 0 means no expiration
{_VALUE_HELP.format("update")}
updatedir <key>               change the TTL of an existing directory
    --ttl seconds             TTL in seconds; 0 means no expiration
watch <key>                   wait for a key to change
    --forever, -f             keep watching until interrupted
    --after-index index       start with the first change after this index
    --recursive, -r           also watch all keys under <key>
exec-watch <key> <command> [args...]  run a command whenever a key changes
    --after-index index       start with the first change after this index
    --recursive, -r           also watch all keys under <key>

    The command receives the change in the environment variables ETCD_WATCH_ACTION,
    ETCD_WATCH_KEY, ETCD_WATCH_VALUE and ETCD_WATCH_MODIFIED_INDEX. Put -- before the command
    so that kvctl does not parse its flags:

      kvctl exec-watch --recursive /key -- sh -c 'echo "$ETCD_WATCH_KEY"'
member                        list, add, remove and update members
member list                   list all members and the leader
member add <name> <peerURL>   add a member; run this before starting it
    --read-replica            add a member that serves clients but never votes
member remove <member>        remove a member, given by ID or name; it then shuts down
member update <member> <peerURLs>  change the peer URLs of a member, given by ID or name
user                          manage v2 users; use --api 3 for v3 users
user add <user>[:password]    create a user, or set the password of an existing one
user get <user>               show a user's roles
user list                     list all users
user remove <user>            remove a user
user grant <user>             grant roles to a user
    --roles role...           role name; may be repeated
user revoke <user>            revoke roles from a user
    --roles role...           role name; may be repeated
user passwd <user>            change a user's password
role                          manage v2 roles and their permissions
role add <role>               create a role, without permissions
role get <role>               show a role's permissions
role list                     list all roles
role remove <role>            remove a role
role grant <role>             grant a role permission to read or write a path
{_PERMISSION}
role revoke <role>            revoke a role's permission to read or write a path
{_PERMISSION}
auth                          enable or disable v2 authentication
auth enable                   enable authentication; the user root must exist
auth disable                  disable authentication; all clients get full access
top                           show the live status and load of all members, and their heaviest clients
    --once                    print one table and exit (the default if output is not a terminal)
    --interval duration=2s    refresh interval
    --sort resource=cpu       rank clients by cpu, memory, requests or watchers
check                         diagnose the cluster: members, disks, clocks, DNS, certificates
    --data-dir directory      also measure fsync latency in this directory, using a small temporary file
    --config file             validate a member's configuration file; the cluster is checked only if --endpoints is also given

    The exit status is 1 if a problem is found. Warnings do not affect it.
export <file>|-               export a tree of keys to a file
    --prefix key=/            key or directory to export
    --piecewise               read one directory per request; the result is not a consistent snapshot
    --wait duration=10m       timeout for each request

    The export is a consistent snapshot unless --piecewise is given. Hidden keys and v3 keys
    are not exported.
import <file>|-               import keys from a file written by kvctl export
    --prefix key              import under this prefix instead of the original one
    --overwrite               overwrite existing keys whose content differs
    --skip                    skip existing keys whose content differs
    --lossy                   also import records that the export marked as lossy (invalid UTF-8)
    --dry-run                 only print what would be done
    --unordered               write keys concurrently instead of in their creation order
    --jobs number=16          number of concurrent requests

    Without --overwrite or --skip, the import stops at the first existing key whose content differs.
move                          migrate all keys to another cluster while clients keep writing
    --from urls               client URLs of all source members; the source is only read
    --to urls                 client URLs of all target members
    --when-equal              switch over once the target has caught up, without waiting for Enter
    --quiet duration=2s       how long the source must have no writes before the switchover
    --delete-others           allow the target's existing keys to be deleted
    --only api                migrate only the keys of this API: 2 or 3
    --hidden key...           also migrate this hidden v2 key and its children; may be repeated
    --v2-to-v3 key            copy this v2 directory to v3 keys, within the cluster at --endpoints
    --from-user name[:password]  user of the source; kvctl prompts for a missing password
    --from-cacert file        CA certificates that verify the source's members
    --from-cert file          client certificate for the source
    --from-key file           private key of that certificate
    --to-user name[:password]  user of the target; kvctl prompts for a missing password
    --to-cacert file          CA certificates that verify the target's members
    --to-cert file            client certificate for the target
    --to-key file             private key of that certificate

    kvctl copies the keys and replicates changes until the switchover, when you stop the writers.
    It exits with 0 if both clusters match, or 1 if keys differ. It is safe to rerun if interrupted.
completion <bash|zsh|fish>    print a completion script for a shell
certificates [directory]      generate a CA and TLS certificates for members and clients
    --host host...            host name or IP address of a member, in addition to localhost; may be repeated
    --client name...          generate a client certificate with this common name; may be repeated
    --browser name...         like --client, and also write client-NAME.p12 for import into a web browser
    --revoke name...          permanently revoke the certificate client-NAME.pem; may be repeated
    --days days=365           validity period of the certificates
    --renew                   renew the member certificates and those named by --client

    The default directory is ./certificates. Running the command again keeps existing files and
    generates the missing ones. Revoked certificates stay revoked.
"""  # noqa: E501, S608 -- help text has one line per flag, and is not SQL


def lazy_handler(module: str, function: str = "run") -> CommandHandler:
    """
    Return a handler that imports a module on demand and calls one of its functions.

    :param module: a name relative to ``kvd.cli.kvctl``, or to ``kvd.cli`` if it starts
        with a dot.
    """

    def run(context: Context) -> int:
        handler = getattr(import_module(f".{module}", __package__), function)
        status: int = handler(context)
        return status

    return run


PROGRAM: Final = Command(
    "kvctl",
    "command-line client for kvd and etcd (v2 API; use --api 3 for v3)",
    flags=(*GLOBAL_FLAGS, HELP_FLAG, VERSION_FLAG),
    subcommands=(
        *parse_commands(
            _COMMANDS,
            {
                "backup": lazy_handler(".backup"),
                "backup save": lazy_handler("backup", "save"),
                "backup list": lazy_handler("backup", "list_timelines"),
                "backup verify": lazy_handler("backup", "verify"),
                "certificates": certificates.run,
                **keys.HANDLERS,
                **watch_commands.HANDLERS,
                **members.HANDLERS,
                **accounts.HANDLERS,
                "top": lazy_handler("top"),
                "check": lazy_handler("check.command"),
                "export": lazy_handler("transfer.export_command"),
                "import": lazy_handler("transfer.import_command"),
                "move": lazy_handler("move.command"),
                "completion": lazy_handler("completion"),
            },
        ),
        HELP,
    ),
)
