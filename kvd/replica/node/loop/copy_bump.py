"""
Keeps a leader whose data directory is a copy from issuing revisions a second time.

A copy that ``tar`` has put back may lack writes that clients have seen. If all voters
are copies, no member can say so. A complete move to another disk looks the same, so a
copy must not refuse to start, and should not discard the history without need.

The rule is that **a member counts as a copy until it is ready, and until then begins
each term that it leads with a revision bump.** A member is ready once it has applied a
request of its own. That request follows a bump in the log, or was accepted by a leader
that is no copy. No crash can therefore lose the bump, and a member that is moved while
the others keep a leader causes none.

Following a leader would not be enough, and neither would a commit in the new term. The
leader's first entry can commit without the bump, which a crash would then lose.
"""

from collections.abc import Sequence
from typing import Final

from twisted.logger import Logger

from kvd.raft.messages import RaftRole
from kvd.replica.apply.request import NO_REQUEST, EntryRequest, encode_request
from kvd.replica.apply.revision_bump import NAME
from kvd.replica.node.context import NodeContext

_log: Final = Logger(__name__)


class CopyBump:
    """
    Proposes the revision bump of a copy, once in each term that it leads.

    :param bodies: the encoded bumps.
    """

    def __init__(self, context: NodeContext, bodies: Sequence[bytes]) -> None:
        self._raft: Final = context.raft
        self._wall_time_ns: Final = context.wall_time_ns
        self._bodies: Final = bodies
        self._bumped_term = 0

    def propose_if_elected(self) -> None:
        """Append the bump if it is due. This must precede the term's other requests."""
        raft = self._raft
        if raft.role is not RaftRole.LEADER or self._bumped_term == raft.term:
            return
        time_ns = self._wall_time_ns()
        requests = [
            encode_request(EntryRequest(NAME, NO_REQUEST, time_ns, body))
            for body in self._bodies
        ]
        if raft.propose(requests):
            self._bumped_term = raft.term
            _log.warn(
                "data-dir: these files are a copy, which may lack the latest writes; "
                "raising the v3 revision and the v2 index, so watchers will relist "
                "(docs/operations/changing-a-cluster.rst, Moving the data directory)"
            )
