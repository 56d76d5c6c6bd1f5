"""
The commands and the ``twistd`` plugin.

``command`` is the ``kvd`` command. It runs the ``twistd`` plugin in ``tap``, or one of
the subcommands ``backup`` and ``restore``. ``kvctl`` is the command-line client.

This layer may import ``server``, ``client`` and the layers below them.
"""
