"""The table of the commands that run with ``--api 3``."""

from __future__ import annotations

from typing import Final

from kvd.cli.kvctl import table
from kvd.cli.kvctl.command import parse_commands
from kvd.cli.kvctl.v3 import keys, leases, listing, watch

_COMMANDS: Final = """
put <key> [value]             write a key
    --lease id=0              ID of the lease to attach the key to, in hexadecimal
    --from-revision number    restore the value that the key had at this revision

    If the value starts with a dash, put -- before it so that it is not parsed as a flag:

      kvctl --api 3 put <key> -- <value>

    If the value is omitted, it is read from standard input, including any trailing newline.
get <key> [range_end]         get a key, or the keys in the range [key, range_end)
    --prefix                  select all keys with the prefix <key>
    --from-key                select all keys greater than or equal to <key>, in byte order
    --limit number            maximum number of keys; 0 means no limit
    --rev number              read at this revision; 0 means the latest
    --keys-only               print only the keys
    --print-value-only        print only the values
del <key> [range_end]         delete a key or a range of keys, and print how many were deleted
    --prefix                  select all keys with the prefix <key>
    --from-key                select all keys greater than or equal to <key>, in byte order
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
export <file>|-               export keys with their leases to a file
    --prefix key              export only keys with this prefix
"""  # noqa: E501 -- help text has one line per flag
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
