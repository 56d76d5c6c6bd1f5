"""Reads options from a file, the environment and flags into one checked ``Config``."""
