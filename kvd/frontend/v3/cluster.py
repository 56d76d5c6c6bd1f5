"""The v3 Cluster service, which lists, adds, updates and removes cluster members."""

from collections.abc import Callable, Sequence
from typing import Final

import attrs
from twisted.logger import Logger

from kvd.base.gocompat import urls
from kvd.frontend.admin.membership import Membership, MembershipResult
from kvd.frontend.v3.calls import Caller, Encoded
from kvd.frontend.v3.context import ServiceContext
from kvd.store.membership.feature_level import LEARNER_LIMIT, STAYING_LEARNERS
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord, RejectionReason
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb

_log: Final = Logger(__name__)
_REJECTION_ERRORS: Final = {
    RejectionReason.ID_EXISTS: rpc_errors.MEMBER_EXIST,
    RejectionReason.PEER_URL_EXISTS: rpc_errors.PEER_URL_EXIST,
    RejectionReason.NOT_FOUND: rpc_errors.MEMBER_NOT_FOUND,
    RejectionReason.REMOVED: rpc_errors.MEMBER_NOT_FOUND,
    RejectionReason.LAST_VOTER: rpc_errors.MEMBER_NOT_ENOUGH_STARTED,
    RejectionReason.UNDECODABLE: rpc_errors.MEMBER_BAD_URLS,
    RejectionReason.TOO_MANY_LEARNERS: rpc_errors.TOO_MANY_LEARNERS,
    RejectionReason.READ_REPLICA: rpc_errors.READ_REPLICA,
}


@attrs.define(eq=False)
class ClusterService:
    """
    Implements the v3 Cluster service.

    As in etcd, its response headers do not include the store's revision.
    """

    _context: ServiceContext
    _cluster: ClusterMachine
    _membership: Membership

    async def member_add(self, caller: Caller, request: pb.MemberAddRequest) -> Encoded:
        peer_urls = _parse_peer_urls(request.peerURLs)
        stays_learner = request.isLearner
        if stays_learner and self._cluster.feature_level < STAYING_LEARNERS:
            raise RequestRejected(rpc_errors.NOT_CAPABLE)
        learners_max = 1
        if stays_learner and self._cluster.feature_level >= LEARNER_LIMIT:
            learners_max = self._context.config.max_learners
        added = _raise_if_rejected(
            await self._membership_for(caller).add(
                peer_urls, stays_learner=stays_learner, learners_max=learners_max
            )
        )
        if stays_learner:
            _log.info(
                "added member {member_id:x} as a learner, which replicates data but "
                "does not vote; to promote it, run: etcdctl member promote "
                "{member_id:x}",
                member_id=added.member_id,
            )
        # Do not report the new member as a learner if it will be promoted
        # automatically. etcdctl would print "added as learner", and scripts would try
        # to promote it.
        member = _member_message(attrs.evolve(added, learner=stays_learner))
        return self._member_list_response(pb.MemberAddResponse, member=member)

    async def member_remove(
        self, caller: Caller, request: pb.MemberRemoveRequest
    ) -> Encoded:
        _raise_if_rejected(await self._membership_for(caller).remove(request.ID))
        return self._member_list_response(pb.MemberRemoveResponse)

    async def member_update(
        self, caller: Caller, request: pb.MemberUpdateRequest
    ) -> Encoded:
        peer_urls = _parse_peer_urls(request.peerURLs)
        _raise_if_rejected(
            await self._membership_for(caller).update_peer_urls(request.ID, peer_urls)
        )
        return self._member_list_response(pb.MemberUpdateResponse)

    async def member_list(
        self, caller: Caller, request: pb.MemberListRequest
    ) -> Encoded:
        if request.linearizable:
            await self._context.node.read_index(caller.timing)
        return self._member_list_response(pb.MemberListResponse)

    async def member_promote(
        self, caller: Caller, request: pb.MemberPromoteRequest
    ) -> Encoded:
        await self._context.node.read_index(caller.timing)
        record = self._cluster.member(request.ID)
        if record is None:
            raise RequestRejected(rpc_errors.MEMBER_NOT_FOUND)
        if not record.learner:
            raise RequestRejected(rpc_errors.MEMBER_NOT_LEARNER)
        # Otherwise, Raft would ask the client to retry until the replica has caught up.
        if record.is_read_replica:
            raise RequestRejected(rpc_errors.READ_REPLICA)
        _raise_if_rejected(await self._membership_for(caller).promote(request.ID))
        return self._member_list_response(pb.MemberPromoteResponse)

    def _membership_for(self, caller: Caller) -> Membership:
        return self._membership.for_request(caller.audit_observer(), caller.timing)

    def _member_list_response(
        self, kind: Callable[..., pb.Message], **others: pb.Member
    ) -> Encoded:
        """
        Encode a response that contains the member list and the given other fields.
        """
        members = [_member_message(record) for record in self._cluster.members()]
        return self._context.headers.encode(0, kind(members=members, **others))


def _parse_peer_urls(given: Sequence[str]) -> tuple[str, ...]:
    """
    Validate and normalize the peer URLs of a request.

    :raises RequestRejected: the list of peer URLs is empty or contains an invalid URL.
    """
    try:
        return urls.normalize_peer_urls(given)
    except urls.BadUrlError:
        raise RequestRejected(rpc_errors.MEMBER_BAD_URLS) from None


def _raise_if_rejected(changed: MembershipResult) -> MemberRecord:
    """
    Return the record of the member that a membership change affected.

    :raises RequestRejected: the membership change was rejected, so nothing changed.
    """
    if isinstance(changed, MemberRecord):
        return changed
    raise RequestRejected(_REJECTION_ERRORS[changed.reason])


def _member_message(record: MemberRecord) -> pb.Member:
    return pb.Member(
        ID=record.member_id,
        name=record.name,
        peerURLs=list(record.peer_urls),
        clientURLs=list(record.client_urls),
        isLearner=record.learner,
    )
