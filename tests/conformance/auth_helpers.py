"""Helpers that ``test_auth.py`` shares with other tests."""

from __future__ import annotations

USERS = "/v2/auth/users"

SWITCH = "/v2/auth/enable"
