"""
``kvctl render``: keeps a file current from a template and v3 keys.

This package may import its parent's modules, and whatever those may import.
"""
