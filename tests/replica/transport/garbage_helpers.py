"""Helpers that ``test_garbage.py`` shares with other tests."""

from twisted.protocols import amp


def box(**values):
    return amp.AmpBox(
        {key.encode(): value for key, value in values.items()}
    ).serialize()
