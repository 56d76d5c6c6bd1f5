"""
Password hashing and verification for the v2 and v3 APIs.

This package may import the layers below ``frontend``.
"""
