"""The table of the commands that run with ``--api 3``."""

from __future__ import annotations

from typing import Final

from kvd.cli.kvctl import table
from kvd.cli.kvctl.command import parse_commands
from kvd.cli.kvctl.v3 import accounts, keys, leases, listing, watch

_RANGE_FLAGS: Final = """\
    --prefix                  select all keys with the prefix <key>
    --from-key                select all keys greater than or equal to <key>, in byte order"""  # noqa: E501
_COMMANDS: Final = f"""
put <key> [value]             write a key
    --lease id=0              ID of the lease to attach the key to, in hexadecimal
    --from-revision number    restore the value that the key had at this revision

    If the value starts with a dash, put -- before it so that it is not parsed as a flag:

      kvctl --api 3 put <key> -- <value>

    If the value is omitted, it is read from standard input, including any trailing newline.
get <key> [range_end]         get a key, or the keys in the range [key, range_end)
{_RANGE_FLAGS}
    --limit number            maximum number of keys; 0 means no limit
    --rev number              read at this revision; 0 means the latest
    --keys-only               print only the keys
    --print-value-only        print only the values
del <key> [range_end]         delete a key or a range of keys, and print how many were deleted
{_RANGE_FLAGS}
history <key>                 show a key's revisions since the last compaction, and who wrote them
ls [key]                      list keys under a prefix, treating slashes as directory separators
    -p                        ignored, for compatibility with v2; directories always end with a slash
    --tree                    show the keys recursively as a tree
    --values                  like --tree, and show the start of each value
watch <key> [range_end]       print changes to a key or a range of keys until interrupted
    --prefix                  select all keys with the prefix <key>
    --rev number              start at this revision; 0 means now
lease                         manage leases
lease grant <ttl>             create a lease with a TTL in seconds
lease revoke <lease>          revoke a lease and delete its keys
lease timetolive <lease>      show the remaining TTL of a lease
    --keys                    also list the attached keys
lease list                    list all leases
lease keep-alive <lease>      keep renewing a lease until interrupted
    --once                    renew the lease once and exit
user                          manage v3 users
user add <user>[:password]    create a user; kvctl prompts for a missing password
    --no-password             the user can log in only with a client certificate
user delete <user>            delete a user
user get <user>               show a user's roles
user list                     list all users
user passwd <user>            change a user's password
user grant-role <user> <role>   grant a role to a user
user revoke-role <user> <role>  revoke a role from a user
role                          manage v3 roles and their permissions
role add <role>               create a role, without permissions
role delete <role>            delete a role
role get <role>               show a role's permissions
role list                     list all roles
role grant-permission <role> <read|write|readwrite> <key> [range_end]  let a role access a key or a range of keys
{_RANGE_FLAGS}
role revoke-permission <role> <key> [range_end]  revoke a role's access to a key or a range of keys
{_RANGE_FLAGS}
auth                          enable or disable v3 authentication
auth enable                   enable authentication; the user root must exist
auth disable                  disable authentication; all clients get full access
auth status                   show whether authentication is enabled
export <file>|-               export keys with their leases to a file
    --prefix key              export only keys with this prefix
"""  # noqa: E501, S608 -- help text has one line per flag, and is not SQL
_SHARED_COMMANDS: Final = (
    "backup certificates check cluster-health completion help import member move top"
)
"""Commands that are the same for both API versions."""

PROGRAM: Final = table.PROGRAM._replace(
    help="command-line client for kvd and etcd (v3 API)",
    subcommands=(
        *parse_commands(
            _COMMANDS,
            {
                "put": keys.put,
                "get": keys.get,
                "del": keys.delete,
                "history": table.lazy_handler("v3.history"),
                "ls": listing.run,
                "watch": watch.run,
                **leases.HANDLERS,
                **accounts.HANDLERS,
                "export": table.lazy_handler("transfer.export_command"),
            },
        ),
        *(
            command
            for command in table.PROGRAM.subcommands
            if command.name in _SHARED_COMMANDS.split()
        ),
    ),
)
