"""The number of seeds in which every kind of fault is expected to occur."""

ENOUGH_TO_COUNT = 250
