"""
Encodes the file that holds the data directory ID and the initial members' IDs.

The file is ``member/folder``, and is text so that an operator can read it::

    kvd 1
    folder 5c0f9d7a1b2e3d4f
    founder 6ad1063bfbf8109a 5c0f9d7a1b2e3d4f
    founder b97e3c6361bc17b8 e1187c02a94d6b35
    level 4
    crc32 f04681c1

Each ``founder`` line has the member ID and directory ID of an initial member. ``level``
is the feature level at bootstrap, and is omitted for the first level.
"""

from zlib import crc32

import attrs

from kvd.replica.storage.records import FORMAT_VERSION
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.feature_level import FIRST

DIRECTORY_IDENTITY_BYTES_MAX = 1 << 20


@attrs.frozen
class DirectoryIdentity:
    """
    The random ID of a data directory, and the members that bootstrapped the cluster.

    The initial members are recorded once all of them have been running at the same
    time. For a member that joined later, that list is empty.

    :ivar directory_id: a random, nonzero number by which peers recognize the directory.
    """

    directory_id: int
    initial_members: InitialMembers = attrs.field(factory=lambda: InitialMembers({}))


def encode_directory_identity(identity: DirectoryIdentity) -> bytes:
    """
    Encode the data directory's ID and the initial members as text with a CRC line.
    """
    initial_members = identity.initial_members
    lines = f"kvd {FORMAT_VERSION}\nfolder {identity.directory_id:x}\n" + "".join(
        f"founder {member_id:x} {directory_id:x}\n"
        for member_id, directory_id in sorted(initial_members.directory_ids.items())
    )
    if initial_members.feature_level > FIRST:
        lines += f"level {initial_members.feature_level}\n"
    return f"{lines}crc32 {crc32(lines.encode()):08x}\n".encode()


def decode_directory_identity(data: bytes) -> DirectoryIdentity:
    """
    Decode the file that holds the data directory's ID and the initial members.

    :raises ValueError: the data is corrupt.
    """
    problem = "the file with the data directory's ID is corrupt"
    directory_id, level, directory_ids = 0, FIRST, {}
    try:
        for line in data.decode("ascii", "replace").splitlines():
            match line.split():
                case ["folder", own]:
                    directory_id = int(own, 16)
                case ["founder", member_id, other]:
                    directory_ids[int(member_id, 16)] = int(other, 16)
                case ["level", number]:
                    level = int(number)
    except ValueError:
        raise ValueError(problem) from None
    identity = DirectoryIdentity(directory_id, InitialMembers(directory_ids, level))
    if not directory_id or data != encode_directory_identity(identity):
        raise ValueError(problem)
    return identity
