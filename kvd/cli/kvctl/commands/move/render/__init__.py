"""``kvctl render``: keeps a file current from a template and v3 keys."""
