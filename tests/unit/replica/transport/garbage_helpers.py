"""Encodes raw AMP boxes."""

from twisted.protocols import amp


def box(**values):
    return amp.AmpBox(
        {key.encode(): value for key, value in values.items()}
    ).serialize()
