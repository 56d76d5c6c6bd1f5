"""Helpers that ``test_seeds.py`` shares with other tests."""

ENOUGH_TO_COUNT = 250
