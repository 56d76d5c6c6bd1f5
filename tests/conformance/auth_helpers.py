"""The paths of the v2 authentication API."""

USERS = "/v2/auth/users"

SWITCH = "/v2/auth/enable"
