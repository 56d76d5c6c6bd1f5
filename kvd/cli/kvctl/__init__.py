"""
``kvctl``: the command line for a cluster, a look-alike of etcdctl's v2 commands, and with
``--api 3`` of etcdctl 3's for keys and leases.

It blocks, and stands on the standard library alone: a command in a shell's loop has to
start fast. Twisted, treq and rich are imported by the functions that need them. For the
same reason values here are named tuples: to import attrs takes as long as all the rest.

A command is a :class:`kvd.cli.kvctl.command.Command` in the table of
:mod:`kvd.cli.kvctl.table`, or of :mod:`kvd.cli.kvctl.v3.table`; it runs with a :class:`kvd.cli.kvctl.command.Context`, asks through
its :class:`kvd.cli.kvctl.cluster.Cluster`, and raises
:class:`kvd.cli.kvctl.errors.Failed` for the line and the exit status that it ends with.

This package may import the layers below ``cli``, and siblings that do not import it.
"""
