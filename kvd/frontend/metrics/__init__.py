"""Metrics of a member and figures of its process."""
