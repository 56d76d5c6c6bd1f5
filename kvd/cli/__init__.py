"""
The commands and the ``twistd`` plugins.

``command`` is the ``kvd`` command. It runs the ``twistd`` plugin in ``tap``, or one of
``backup``, ``restore`` and ``salvage``. ``kvctl`` is the command-line client, and
``when_leader`` is the ``twistd kvd-when-leader`` plugin.

This layer may import ``server``, ``client`` and the layers below them.
"""
