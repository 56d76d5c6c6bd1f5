"""The commands and the ``twistd`` plugins."""
