"""
The cluster ID, version and member list that a member reports to any peer.

The encoding is JSON::

    {"cluster": "cdf818194e3a8c32", "version": "3.4.0", "index": 1234, "level": 2,
     "members": [record, ...]}

``members`` holds the member records (:mod:`kvd.store.membership.codec`), sorted by ID.
It is empty until the member knows of any. ``index`` is the member's applied Raft index.
``level`` is the cluster's feature level, and is omitted if it is 1.

The random IDs of the members' data directories are left out. Members use those IDs to
recognize each other, so they must not be disclosed to just any peer.
"""

import attrs

from kvd.errors import RequestError
from kvd.store.membership import codec
from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.members import MemberRecord


@attrs.frozen
class ClusterInfo:
    """
    One member's view of the cluster, which may be stale.

    :ivar version: the cluster version, or empty if it has not been decided.
    :ivar members: the members, sorted by ID.
    :ivar index: the member's applied index. A view with a higher index is newer.
    """

    cluster_id: int
    version: str
    members: tuple[MemberRecord, ...]
    index: int = 0
    feature_level: int = FIRST


def encode_cluster_info(info: ClusterInfo) -> bytes:
    return codec.dump_json(
        {
            "cluster": f"{info.cluster_id:x}",
            "version": info.version,
            "index": info.index,
            "members": [
                codec.record_as_json(attrs.evolve(record, directory_id=0))
                for record in info.members
            ],
        }
        | codec.feature_level_as_json(info.feature_level)
    )


def decode_cluster_info(data: bytes) -> ClusterInfo:
    """
    Decode a :class:`ClusterInfo` from JSON.

    :raises RequestError: if the data is malformed.
    """
    match codec.load_json(data):
        case {
            "cluster": str(cluster_id),
            "version": str(version),
            "members": list(members),
            **others,
        } if codec.is_hex_id(cluster_id):
            records = tuple(codec.record_from_json(document) for document in members)
            index = others.get("index")
            return ClusterInfo(
                int(cluster_id, 16),
                version,
                records,
                index if type(index) is int else 0,
                codec.feature_level_from_json(others.get("level")),
            )
    raise RequestError(300, "cannot decode the cluster information sent by a peer")
