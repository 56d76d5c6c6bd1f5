"""
``kvctl``: the command-line client. It has etcdctl 3's commands for keys, leases and
users and, with ``--api 2``, all of etcdctl's v2 commands.

kvctl uses blocking I/O and must start quickly, because scripts call it in loops. Only
the commands that need Twisted, treq, rich or attrs import them, so the modules that
every command loads use named tuples instead of attrs.

``table``, ``v2_table`` and ``v3.table`` declare the click commands. Each runs with a
:class:`kvd.cli.kvctl.command.Context`, sends requests through a
:class:`kvd.cli.kvctl.cluster.Cluster`, and raises
:class:`kvd.cli.kvctl.errors.CommandError` to exit with an error message and status.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
