"""The driver compares the peers' histories before it acts on marks that it learned."""

from kvd.replica.history import committed_history
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put, value_or_none


class ComparedMarks:
    """
    Watches the transport of a member that has just been started.

    :ivar marks: the member's committed marks at the last comparison.
    :ivar sent_too_early: the messages that it sent while it knew other marks.
    """

    def __init__(self, member):
        self._member = member
        self._send = member.link.send
        member.link.send = self.send
        member.link.compare_histories = self.compare_histories
        self.marks = ()
        self.sent_too_early = []

    def _committed_marks(self):
        member = self._member
        return committed_history(member.node.driver.raft, member.applier).marks

    def compare_histories(self):
        self.marks = self._committed_marks()

    def send(self, messages):
        if self.marks != self._committed_marks():
            self.sent_too_early += messages
        self._send(messages)


def test_new_leader_compares_histories_before_it_sends_anything_after_its_mark():
    """The first messages after the commit may confirm the reads of another history."""
    cluster = FakeCluster(3)
    watched = [ComparedMarks(member.start()) for member in cluster.all()]
    cluster.run(5)
    compared = watched[cluster.all().index(cluster.leader)]
    assert compared.marks == cluster.leader.applier.history.marks != ()
    assert compared.sent_too_early == []


def test_follower_compares_histories_once_it_has_loaded_the_snapshot_of_the_leader():
    """No election follows, and the snapshot's marks were unknown while it loaded."""
    cluster = FakeCluster(3, snapshot_count=5, catchup_entries=1).start()
    first_leader, follower = cluster.leader, cluster.followers[0]
    follower.stop()
    first_leader.stop()
    first_leader.start()
    cluster.run(5)
    for number in range(20):
        cluster.result(put(cluster.leader, "/key", str(number)))
    cluster.run(5)
    compared = ComparedMarks(follower.start())
    cluster.run_until(lambda: value_or_none(follower, "/key") == "19")
    assert len(compared.marks) == 2
    assert compared.marks == cluster.leader.applier.history.marks
