"""Web page of a member: the record of changes and figures behind it, and the page itself."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Final

import attrs
from twisted.internet.defer import Deferred

from kvd.base.histogram import Peak
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.client_port import ClientPort
from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.cluster_survey import ClusterSurvey
from kvd.frontend.ui.local_report import LocalReportBuilder
from kvd.frontend.ui.member_report import Metrics
from kvd.frontend.ui.metric_sampler import MetricSampler
from kvd.frontend.ui.static_files import StaticFiles

if TYPE_CHECKING:
    from kvd.frontend.ui.cluster_page import ClusterPage
    from kvd.frontend.ui.site import UiApi

EARLY_REQUEST_PREFIXES: Final = (b"GET /ui", b"GET / ")
"""
Requests that are answered before the member has a leader: the page is needed most when a
member begins without the others.
"""


@attrs.define(kw_only=True, slots=False, eq=False)
class WebUi:
    """
    The web page of a member; changes of keys and figures of the cluster are noted for it.

    The page itself is made when it is first looked at: a start does without its modules.

    :ivar port: returns the port that serves it, and authenticates its viewers.
    :ivar lease_seconds: see :class:`kvd.frontend.ui.keys.KeysEndpoints`, also for ``client_of``.
    :ivar metrics: reads the metrics named in ``METRICS``.
    :ivar sync: returns the slowest sync of the log; None while there is no log.
    :ivar loop_lag: the longest delay of the event loop.
    """

    member: ServedMember
    port: Callable[[], ClientPort]
    lease_seconds: Callable[[int], Deferred[int]]
    client_of: Callable[[int], str]
    metrics: Callable[[], Metrics]
    sync: Callable[[], Peak | None]
    loop_lag: Peak

    @cached_property
    def changes(self) -> ChangeHistory:
        """The latest changes of both stores."""
        member = self.member
        changes = ChangeHistory(
            clock=member.clock, bytes_max=member.config.ui_changes_bytes_max
        )
        member.v2.observe_changes(changes.feed.append)
        member.v3.observe_changes(changes.feed.append)
        return changes

    @cached_property
    def _sampler(self) -> MetricSampler:
        return MetricSampler(self.member, self.sync, self.loop_lag)

    @cached_property
    def _own_report(self) -> LocalReportBuilder:
        return LocalReportBuilder(self.member, self._sampler, self.metrics)

    @cached_property
    def _survey(self) -> ClusterSurvey:
        return ClusterSurvey(self.member, self._own_report, self._sampler.rings)

    @cached_property
    def cluster(self) -> ClusterPage:
        """The endpoint that shows the cluster."""
        from kvd.frontend.ui.cluster_page import ClusterPage  # noqa: PLC0415
        from kvd.frontend.ui.key_count import KeyCounter  # noqa: PLC0415

        keys = KeyCounter(self.member)
        return ClusterPage(self.member, keys, self._own_report, self._survey)

    @cached_property
    def api(self) -> UiApi:
        """The Klein application behind ``/ui/api/``."""
        from kvd.frontend.ui.site import UiApi  # noqa: PLC0415

        return UiApi(
            self.port(),
            changes=self.changes,
            cluster=self.cluster,
            lease_seconds=self.lease_seconds,
            client_of=self.client_of,
        )

    @cached_property
    def files(self) -> StaticFiles:
        """The static files."""
        return StaticFiles()

    def start(self) -> None:
        """Begin to note changes and figures, and to answer other members."""
        self.changes.start()
        self._survey.start()
        self._sampler.start()

    def stop(self) -> None:
        """Note nothing more."""
        self._sampler.stop()
        self.changes.stop()
