"""The Watch service, which streams changes to keys."""
