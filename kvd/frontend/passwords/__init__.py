"""Password hashing and verification for the v2 and v3 APIs."""
