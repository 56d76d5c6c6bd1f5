"""Test helper: an in-memory cluster whose members run the web UI's metric sampling."""

from itertools import product

from twisted.internet.defer import Deferred

from kvd.base.histogram import Peak
from kvd.config import Config
from kvd.features.ui.endpoints import Query
from kvd.features.ui.service import WebUi
from kvd.frontend.admin.member_context import MemberContext
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc.machine import V3
from kvd.store.v2.commands import Command, Op, encode_command
from tests.support.admission import admission_control
from tests.unit.replica.node.fakes import FakeCluster, FakeMember

START_SECONDS = 1_700_000_000


class UiCluster:
    """
    A cluster whose members exchange status reports, except those in ``older``.

    :ivar pages: each member's ``ClusterPage``, by member ID.
    :ivar ahead_seconds: each member's clock offset.
    :ivar more_metrics: extra metrics that each member reports.
    """

    def __init__(self, count=3, *, older=(), ahead_seconds=None, **settings):
        self.ahead_seconds = ahead_seconds or {}
        self.more_metrics = {}
        self.cluster = FakeCluster(count, **settings).start()
        self.pages, self.syncs, self.lags, self.web_uis = {}, {}, {}, {}
        for one in self.cluster.all():
            if one.member_id not in older:
                self.open(one.member_id)
        self.cluster.run(3)

    def open(self, member_id):
        """Start the web UI on a running member."""
        one = self.cluster[member_id]
        self.syncs[member_id], self.lags[member_id] = Peak(), Peak()
        member = MemberContext(
            config=Config(),
            node=one.node,
            v2=one.v2,
            v3=V3(),
            quota=None,
            proposer=None,
            auth=None,
            cluster=one.cluster,
            diagnostics=None,
            admission=admission_control(self.cluster.clock),
            clock=self.cluster.clock,
            wall_time_ns=lambda: self.now_ns(member_id),
        )
        self.web_uis[member_id] = web_ui = WebUi(
            member=member,
            port=None,
            metrics=lambda: metrics(one.node) | self.more_metrics.get(member_id, {}),
            sync=lambda: self.syncs[member_id],
            loop_lag=self.lags[member_id],
        )
        web_ui.start()
        self.pages[member_id] = web_ui.cluster

    def now_ns(self, member_id=0):
        ahead = self.ahead_seconds.get(member_id, 0)
        return int((START_SECONDS + ahead + self.cluster.clock.seconds()) * 1e9)

    def stop(self, member_id):
        self.cluster[member_id].stop()
        self.web_uis[member_id].stop()

    def restart(self, member_id):
        self.cluster[member_id].start()
        self.open(member_id)

    def cut(self, side, other_side):
        """Cut the links between two groups of member IDs."""
        for one, other in product(side, other_side):
            self.cluster.network.cut |= {(one, other), (other, one)}

    def heal(self):
        self.cluster.network.cut.clear()

    def change(self, kind, member_id, context=b""):
        """Commit a change of the member list."""
        change = ConfigChange(kind, member_id, context)
        proposed = self.cluster.leader.node.config_changes.propose(change)
        result = self.cluster.result(proposed)
        assert not isinstance(result, Exception), result

    def add_learner(self, member_id):
        """Add a learner that is not promoted automatically. ``restart`` starts it."""
        url = f"http://peer-{member_id}:2380"
        record = MemberRecord(member_id, "", (url,), (), stays_learner=True)
        self.change(ConfigChangeKind.ADD_LEARNER, member_id, encode_record(record))
        new = FakeMember(self.cluster, member_id)
        new.remotes = self.cluster.leader.cluster.members()
        self.cluster.network.members[member_id] = new

    def write(self, count=1):
        leader = self.cluster.leader.node
        for number in range(count):
            command = Command(Op.SET, f"/{number}", value="x")
            leader.propose("v2", encode_command(command)).addErrback(lambda _: None)

    def get_cluster_page(self, member_id, **params):
        """Call a member's ``cluster`` endpoint and return the result."""
        texts = {
            name.rstrip("_").encode(): b"%d" % value for name, value in params.items()
        }
        page = self.pages[member_id]
        requested = page.describe_cluster(Query(texts))
        return self.cluster.result(Deferred.fromCoroutine(requested))


def metrics(node):
    """Derive the metrics that the tests need from a node's status."""
    status = node.status()
    found = {
        ("kvd_out_of_space", ()): float(status.out_of_space),
        ("kvd_disk_free_bytes", ()): float(node.disk_space.free_bytes or 0),
        ("kvd_watches", ()): 4.0,
        ("etcd_debugging_mvcc_watcher_total", ()): 3.0,
    }
    for item in status.raft.progress:
        to = (("To", f"{item.member_id:x}"),)
        trips = "etcd_network_peer_round_trip_time_seconds"
        found[f"{trips}_sum", to], found[f"{trips}_count", to] = 0.5, 1000.0
        lag = status.raft.last_index - item.match
        found["kvd_follower_lag_entries", to] = float(lag)
    return found
