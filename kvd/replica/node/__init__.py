"""
Drives the Raft core, and serves proposals and linearizable reads.

``node`` assembles the components in ``periodic``, ``peers``, ``loop`` and ``requests``,
which are layers in that order. All of them share ``context`` and ``settings``.

This package may import ``interfaces`` and the layers below it. It reaches storage and
the transport only through those interfaces.
"""
