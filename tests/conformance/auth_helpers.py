"""The paths of the v2 authentication API."""

from __future__ import annotations

USERS = "/v2/auth/users"

SWITCH = "/v2/auth/enable"
