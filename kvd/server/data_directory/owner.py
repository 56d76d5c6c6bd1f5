"""Keeps root from creating files in the data directory of another user."""

import os
import shlex
import stat
from collections.abc import Sequence
from pwd import getpwuid

from kvd.errors import ConfigError
from kvd.server.data_directory.contents import IDENTITY_FILE


def check_data_dir_owner(
    data_dir: str, arguments: Sequence[str], *, user_id: int
) -> None:
    """
    Refuse to run as root on a data directory that belongs to another user.

    That user's member could not read the files that root creates. The check also
    applies to a private parent of a data directory that does not exist yet.

    :param arguments: the command line, which is repeated in the suggested command.
    :raises ConfigError: if the data, or its private parent directory, has another
        owner.
    """
    if user_id:
        return
    path = os.path.abspath(os.path.join(data_dir, IDENTITY_FILE))
    while not os.path.exists(path):
        path = os.path.dirname(path)
    found = os.stat(path)
    owner = found.st_uid
    # Ignore the owner of a directory that other users can access, such as /tmp. Only a
    # private directory, such as /var/lib/kvd, shows which user runs the member.
    is_shared = stat.S_ISDIR(found.st_mode) and found.st_mode & 0o077
    if not owner or is_shared:
        return
    try:
        change = f"runuser -u {shlex.quote(getpwuid(owner).pw_name)} --"
    # The owner has no user name, and runuser does not accept numeric user IDs.
    except KeyError:
        change = f"setpriv --reuid={owner} --clear-groups"
    raise ConfigError(
        f"data-dir: {data_dir} belongs to another user, who could not read files that "
        f"root creates there; run kvd as that user: {change} "
        f"{shlex.join(['kvd', *arguments])}"
    )
