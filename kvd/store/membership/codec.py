"""
JSON encoding of member records and of requests to the cluster state machine.

These are rare, and JSON is easy to read when debugging. A member record::

    {"id": "8e9e05c52164694d", "name": "", "peerURLs": [], "clientURLs": [],
     "learner": false, "folder": "5c0f9d7a1b2e3d4f", "level": 2}

``folder`` (the data directory ID) is present once it is known, and ``level`` (the
feature level) if it is at least 2. ``"staysLearner": true`` marks a learner that is not
promoted automatically, and ``"readReplica": true`` a read replica. A member that runs
autopilot has ``clusterSize``, and ``"stopping": true`` once it has announced a
shutdown.

A request is ``{"publish": record}`` (peer URLs are ignored), ``{"version": "3.4.0"}``,
``{"level": 2}`` or ``{"archive": [claim IDs], "expected": [claim IDs]}``.
"""

import json
from collections.abc import Sequence
from typing import Any

from kvd.errors import ErrorCode, RequestError
from kvd.store.membership.feature_level import FIRST
from kvd.store.membership.members import MemberRecord


def record_as_json(record: MemberRecord) -> dict[str, object]:
    document: dict[str, object] = {
        "id": f"{record.member_id:x}",
        "name": record.name,
        "peerURLs": list(record.peer_urls),
        "clientURLs": list(record.client_urls),
        "learner": record.learner,
    }
    if record.directory_id:
        document["folder"] = f"{record.directory_id:x}"
    if record.stays_learner:
        document["staysLearner"] = True
    if record.is_read_replica:
        document["readReplica"] = True
    if record.cluster_size:
        document["clusterSize"] = record.cluster_size
    if record.is_stopping:
        document["stopping"] = True
    return document | feature_level_as_json(record.feature_level)


def record_as_etcd_json(record: MemberRecord) -> dict[str, object]:
    """
    Convert a member record to the JSON of etcd's database and peer ``/members`` API.
    """
    document: dict[str, object] = {
        "id": record.member_id,
        "peerURLs": list(record.peer_urls),
        "name": record.name,
        "clientURLs": list(record.client_urls),
    }
    if record.is_permanent_learner:
        document["isLearner"] = True
    return document


def record_from_json(document: object) -> MemberRecord:
    """
    Convert parsed JSON to a member record.

    :raises RequestError: if the JSON is not a valid record.
    """
    match document:
        case {
            "id": str(member_id),
            "name": str(name),
            "peerURLs": list(peer_urls),
            "clientURLs": list(client_urls),
            "learner": bool(learner),
            **others,
        } if is_hex_id(member_id) and all(
            isinstance(url, str) for url in [*peer_urls, *client_urls]
        ):
            directory_id = others.get("folder")
            cluster_size = others.get("clusterSize")
            return MemberRecord(
                int(member_id, 16),
                name,
                tuple(peer_urls),
                tuple(client_urls),
                learner,
                int(directory_id, 16)
                if isinstance(directory_id, str) and is_hex_id(directory_id)
                else 0,
                feature_level_from_json(others.get("level")),
                others.get("staysLearner") is True,
                cluster_size=cluster_size if type(cluster_size) is int else 0,
                is_stopping=others.get("stopping") is True,
                is_read_replica=others.get("readReplica") is True,
            )
    raise RequestError(ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode a member record")


def feature_level_as_json(feature_level: int) -> dict[str, object]:
    """Return ``{"level": feature_level}``, or an empty dict for feature level 1."""
    return {"level": feature_level} if feature_level > FIRST else {}


def feature_level_from_json(level: object) -> int:
    """Parse the JSON field ``level``, defaulting to the first feature level."""
    return level if type(level) is int and level > FIRST else FIRST


def is_hex_id(text: str) -> bool:
    """True if ``text`` is an ID from 1 to 2^64-1 in canonical lowercase hexadecimal."""
    return (
        0 < len(text) <= 16
        and all(letter in "0123456789abcdef" for letter in text)
        and text[0] != "0"
    )


def dump_json(document: object) -> bytes:
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


# The result is typed as Any, because parsed JSON can have any shape.
def load_json(data: bytes) -> Any:  # noqa: ANN401
    """
    Parse JSON.

    :raises RequestError: if the data is not valid JSON.
    """
    try:
        return json.loads(data)
    except ValueError, RecursionError:
        raise RequestError(
            ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode a cluster request"
        ) from None


def encode_record(record: MemberRecord, learners_max: int = 1) -> bytes:
    """
    Encode a member record as the context of a Raft configuration change.

    See :attr:`kvd.raft.messages.ConfigChange.context`.

    :param learners_max: the proposer's ``max-learners`` option. It is stored with the
        record, so that all members check the change against the same limit. A value
        other than 1 needs feature level ``LEARNER_LIMIT``.
    """
    limit = {} if learners_max == 1 else {"maxLearners": learners_max}
    return dump_json(record_as_json(record) | limit)


def decode_learner_limit(data: bytes) -> int:
    """
    Return the ``max-learners`` limit that :func:`encode_record` stored with a record.
    """
    match load_json(data):
        case {"maxLearners": int(limit)}:
            return limit
    return 1


def decode_record(data: bytes) -> MemberRecord:
    """
    Decode a member record that :func:`encode_record` produced.

    :raises RequestError: if the data is malformed.
    """
    return record_from_json(load_json(data))


def encode_publish_request(
    member_id: int,
    name: str,
    client_urls: tuple[str, ...],
    directory_id: int = 0,
    feature_level: int = FIRST,
    *,
    cluster_size: int = 0,
    is_stopping: bool = False,
    is_read_replica: bool = False,
) -> bytes:
    """
    Encode the Raft request with which a member announces its own attributes.

    These are its name, its client URLs, the random ID of its data directory, the
    highest feature level that it supports, the settings for automatic membership
    management (autopilot), and its ``read-replica`` option.
    """
    record = MemberRecord(
        member_id,
        name,
        (),
        tuple(client_urls),
        directory_id=directory_id,
        feature_level=feature_level,
        cluster_size=cluster_size,
        is_stopping=is_stopping,
        is_read_replica=is_read_replica,
    )
    return dump_json({"publish": record_as_json(record)})


def encode_version_request(version: str) -> bytes:
    """Encode a request to set the cluster version, for example to ``3.4.0``."""
    return dump_json({"version": version})


def encode_feature_level_request(feature_level: int) -> bytes:
    """Encode a request to raise the feature level, provided all members support it."""
    return dump_json({"level": feature_level})


def encode_archive_claims_request(expected: Sequence[str], ids: Sequence[str]) -> bytes:
    """Encode a compare-and-swap of the cluster's claims on its backup archive."""
    return dump_json({"archive": list(ids), "expected": list(expected)})


def claim_ids_from_json(ids: object) -> tuple[str, ...]:
    """
    Parse a list of claim IDs.

    :raises RequestError: if it is not a list of strings.
    """
    if isinstance(ids, list) and all(isinstance(item, str) for item in ids):
        return tuple(ids)
    raise RequestError(ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode archive claims")
