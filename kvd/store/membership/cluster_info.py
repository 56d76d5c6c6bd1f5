"""
A cluster's id, version and members, as a member tells them to any process that asks.

JSON::

    {"cluster": "cdf818194e3a8c32", "version": "3.4.0", "index": 1234, "level": 2,
     "members": [record, ...]}

with records as in :mod:`kvd.store.membership.codec`, ascending by id; empty before the
member that is asked knows any. ``index`` is missing in the answers of older releases,
``level`` (the cluster's feature level) if it is the first. The ids of data folders are
left out: by them members recognise each other.
"""

from __future__ import annotations

import attrs

from kvd.errors import RequestError
from kvd.store.membership import codec
from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.members import MemberRecord


@attrs.frozen
class ClusterInfo:
    """
    The cluster as one member knows it; that member may lag behind.

    :ivar version: the cluster's version, empty until it is decided.
    :ivar members: the members, ascending by id.
    :ivar index: log index that the member has applied: of two answers, the one with the
        higher index is newer.
    """

    cluster_id: int
    version: str
    members: tuple[MemberRecord, ...]
    index: int = 0
    feature_level: int = FIRST


def encode_cluster_info(info: ClusterInfo) -> bytes:
    return codec.dump(
        {
            "cluster": f"{info.cluster_id:x}",
            "version": info.version,
            "index": info.index,
            "members": [
                codec.record_as_json(attrs.evolve(record, directory_id=0))
                for record in info.members
            ],
        }
        | codec.level_as_json(info.feature_level)
    )


def decode_cluster_info(data: bytes) -> ClusterInfo:
    """
    Decode :class:`ClusterInfo`.

    :raises RequestError: not what :func:`encode_cluster_info` writes.
    """
    match codec.load(data):
        case {
            "cluster": str(cluster_id),
            "version": str(version),
            "members": list(members),
            **others,
        } if codec.is_id(cluster_id):
            records = tuple(codec.record_from_json(document) for document in members)
            index = others.get("index")
            return ClusterInfo(
                int(cluster_id, 16),
                version,
                records,
                index if type(index) is int else 0,
                codec.level_from_json(others.get("level")),
            )
    raise RequestError(300, "cannot decode the cluster information sent by a peer")
