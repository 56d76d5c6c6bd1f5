"""The replicated state machines."""
