"""Process setup, timers and small data structures that every other layer can use."""
