"""
``kvctl apply``: makes a prefix equal to a directory or an export, atomically.

This package may import its parent's modules, and whatever those may import.
"""
