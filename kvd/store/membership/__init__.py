"""The cluster's membership as a replicated state machine."""
