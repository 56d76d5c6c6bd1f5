"""Requests of operators and their tools: version, health, metrics, log level."""
