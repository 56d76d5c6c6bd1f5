"""
``kvctl``: the command-line client. It has etcdctl 3's commands for keys, leases and
users and, with ``--api 2``, all of etcdctl's v2 commands.

kvctl uses blocking I/O and must start quickly, because scripts call it in loops. Only
the commands that need Twisted, treq, rich or attrs import them, so the modules that
every command loads use named tuples instead of attrs.

``program`` finds a command in ``commands``, and runs it with a
:class:`kvd.cli.kvctl.command.Context`. The command calls the cluster through ``apis``,
which use ``connection``. It raises :class:`kvd.cli.kvctl.errors.CommandError` to exit
with an error message and status.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
