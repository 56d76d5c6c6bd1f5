"""
The commands and the ``twistd`` plugin.

``command`` is the ``kvd`` command. It runs the ``twistd`` plugin in ``tap``, or one of
``backup``, ``restore`` and ``salvage``. ``kvctl`` is the command-line client.

This layer may import ``server``, ``client`` and the layers below them.
"""
