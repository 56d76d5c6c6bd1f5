"""
Administration that the APIs share: version, health, log level and membership changes.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
