"""``kvctl apply``: makes a prefix equal to a directory or an export, atomically."""
