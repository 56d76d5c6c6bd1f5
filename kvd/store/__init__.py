"""
The replicated state machines.

``v2`` is the v2 tree, ``mvcc`` the v3 store and ``membership`` the member list. They
implement the interface in ``state_machine``. ``bbolt`` converts the v3 store to and
from etcd's database format. ``protobuf`` has the messages of the v3 API.

This layer is sans-IO: it uses no Twisted, clock, randomness, disk, thread or socket. It
may import ``raft``, ``kvd.errors`` and the sans-IO modules of ``base``.
"""
