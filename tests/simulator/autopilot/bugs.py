"""Bugs that each break one of autopilot's safety rules, as context managers."""

from functools import partial
from unittest.mock import patch

import attrs

from kvd.features.autopilot import autopilot, policy
from kvd.features.autopilot.newcomer import NewMemberStartup
from kvd.features.autopilot.survey import PeerSurveyor
from kvd.replica.storage import set_aside
from kvd.store.membership import codec

_propose_list = NewMemberStartup._propose_bootstrap_list
_survey_all = PeerSurveyor.query_all_peers
_apply = NewMemberStartup._request_to_join
_record_as_json = codec.record_as_json
_move = set_aside._move_member_data


def _bootstrap_with_whoever_responds(self, survey):
    self._config = attrs.evolve(
        self._config, initial_cluster=(), cluster_size=len(survey.reports)
    )
    return _propose_list(self, attrs.evolve(survey, problems=()))


def _take_over_the_old_id(self, survey):
    own = self.report.record
    for report in survey.reports:
        for record in report.members:
            if record.peer_urls == own.peer_urls:
                own = attrs.evolve(own, member_id=record.member_id)
    self.report = attrs.evolve(self.report, record=own)
    return _apply(self, survey)


async def _take_any_member_for_a_leader(self):
    survey = await _survey_all(self)
    reports = [attrs.evolve(r, is_leader=bool(r.cluster_id)) for r in survey.reports]
    return attrs.evolve(survey, reports=reports)


def _delete_the_identity(disk, *arguments):
    path = _move(disk, *arguments)
    disk.remove(f"{path}/identity")
    return path


def _omit_the_replica_role(record):
    return _record_as_json(attrs.evolve(record, is_read_replica=False))


_replace = partial(partial, patch.object)

BUGS = {
    "bootstrap-without-all": _replace(
        NewMemberStartup, "_propose_bootstrap_list", _bootstrap_with_whoever_responds
    ),
    "agree-twice": _replace(
        NewMemberStartup, "_matches_stored_members", lambda *_: True
    ),
    "reuse-id": _replace(NewMemberStartup, "_request_to_join", _take_over_the_old_id),
    "replace-live-member": _replace(
        policy.MembershipPolicy, "_may_replace", lambda *_: True
    ),
    "ignore-quorum": _replace(policy, "majority", lambda _: 0),
    "set-aside-without-leader": _replace(
        PeerSurveyor, "query_all_peers", _take_any_member_for_a_leader
    ),
    "delete-data": _replace(set_aside, "_move_member_data", _delete_the_identity),
    "ignore-secret": _replace(autopilot, "derive_shared_key", lambda *_: bytes(32)),
    "promote-replica": _replace(codec, "record_as_json", _omit_the_replica_role),
}
