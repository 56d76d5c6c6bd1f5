"""The table of all metrics: name, type, labels and meaning."""

from __future__ import annotations

from typing import Final

import attrs


@attrs.frozen
class MetricDescription:
    """
    The description of a metric.

    :ivar kind: type of Prometheus': ``counter``, ``gauge`` or ``histogram``.
    :ivar labels: names of the labels, in the order in which values are given.
    """

    name: str
    kind: str
    meaning: str
    labels: tuple[str, ...] = ()


def described(text: str) -> tuple[MetricDescription, ...]:
    """
    Parse descriptions of metrics, a line each.

    ::

        counter requests_total{method,code}  requests that were answered
    """
    found = []
    for line in text.strip().splitlines():
        kind, name, meaning = line.split(maxsplit=2)
        name, _, labels = name.partition("{")
        labelled = tuple(labels.removesuffix("}").split(",")) if labels else ()
        found.append(MetricDescription(name, kind, meaning, labelled))
    return tuple(found)


ETCD: Final = described("""
gauge     etcd_server_has_leader                              1 if this member knows a leader
gauge     etcd_server_is_leader                               1 if this member leads
gauge     etcd_server_is_learner                              1 if this member has no vote
counter   etcd_server_leader_changes_seen_total               changes of the leader that this member has seen
gauge     etcd_server_proposals_committed_total               the commit index: entries that a majority has
gauge     etcd_server_proposals_applied_total                 the applied index: entries that are in this member's store
gauge     etcd_server_proposals_pending                       writes that wait for their answer
counter   etcd_server_proposals_failed_total                  writes that were given up on: no answer in time
counter   etcd_server_read_indexes_failed_total               linearizable reads that were given up on
gauge     etcd_server_snapshot_apply_in_progress_total        1 while a leader's snapshot takes the place of the store
gauge     etcd_server_id{server_id}                           always 1; the member's id
gauge     etcd_server_version{server_version}                 always 1; the version of etcd that clients take this member for
gauge     etcd_cluster_version{cluster_version}               always 1; the cluster's version, once it is decided
counter   etcd_http_received_total{method}                    requests for keys that were understood and allowed, without watches
counter   etcd_http_failed_total{method,code}                 requests for keys that failed, and watches that were refused
histogram etcd_http_successful_duration_seconds{method}       how long requests for keys took that succeeded, from the head to the answer
counter   grpc_server_started_total{grpc_type,grpc_service,grpc_method}  gRPC calls that have begun
counter   grpc_server_msg_received_total{grpc_type,grpc_service,grpc_method}  messages that clients sent in gRPC calls
counter   grpc_server_msg_sent_total{grpc_type,grpc_service,grpc_method}  messages that clients were sent in gRPC calls
counter   grpc_server_handled_total{grpc_type,grpc_service,grpc_method,grpc_code}  gRPC calls that have ended
counter   etcd_network_client_grpc_received_bytes_total       bytes of messages of gRPC clients
counter   etcd_network_client_grpc_sent_bytes_total           bytes of messages that gRPC clients were sent
counter   etcd_debugging_store_reads_total{action}            gets, failed ones too, served by this member since its start
counter   etcd_debugging_store_writes_total{action}           writes, refused ones too, applied by this member since its start
counter   etcd_debugging_store_expires_total                  keys whose time to live ended
counter   etcd_debugging_store_watch_requests_total           watches that were asked for, also those that the history answers
gauge     etcd_debugging_store_watchers                       watches that wait for an event
gauge     etcd_mvcc_db_total_size_in_bytes                    bytes of the v3 store, with its history, that count against its quota
gauge     etcd_mvcc_db_total_size_in_use_in_bytes             bytes of the v3 store that a compaction would leave
gauge     etcd_server_quota_backend_bytes                     the most bytes that the v3 store may have; negative: any number
gauge     etcd_debugging_mvcc_watcher_total                   open watchers of the v3 API
gauge     etcd_debugging_auth_revision                        changes of the users and roles of v3, from 1 on
counter   etcd_debugging_lease_granted_total                  leases of v3 that were granted, as this member has applied it
counter   etcd_debugging_lease_revoked_total                  leases that were revoked, by clients or because they had expired
counter   etcd_debugging_lease_renewed_total                  keep-alives that this member has answered as the leader
counter   etcd_debugging_server_lease_expired_total           leases that expired while this member led
histogram etcd_disk_wal_fsync_duration_seconds                how long it took to make log records durable
gauge     etcd_disk_wal_write_bytes_total                     bytes of log records since the start
histogram etcd_debugging_snap_save_total_duration_seconds     how long own snapshots took, written in slices beside the work
gauge     etcd_network_active_peers{Local,Remote}             1 for each other member that messages can be sent to
counter   etcd_network_disconnected_peers_total{Local,Remote}  connections to other members that were lost
counter   etcd_network_peer_sent_bytes_total{To}              bytes of messages and snapshots sent to a member
counter   etcd_network_peer_received_bytes_total{From}        bytes that came from a member
counter   etcd_network_peer_sent_failures_total{To}           messages to a member that found no connection or no room
histogram etcd_network_peer_round_trip_time_seconds{To}       from a ping of a member to its answer
""")

OWN: Final = described("""
gauge     kvd_version{version}                                always 1; kvd's own version
gauge     kvd_feature_level                                   the cluster's feature level: the lowest kvd_feature_level_max of all members
gauge     kvd_authentication{api}                             1 if the API asks for users
gauge     kvd_feature_level_max                               the highest feature level that this member's release can apply
gauge     kvd_raft_term                                       the present Raft term
gauge     kvd_follower_lag_entries{To}                        entries that a follower lacks; told by the leader alone
histogram kvd_event_loop_lag_seconds                          how much too late the event loop came to a timer, measured 10 times a second
counter   kvd_event_loop_stalls_total                         how often the event loop was late by a quarter of election-timeout or more
gauge     kvd_event_loop_longest_stall_seconds                the longest stall of the event loop; 0: none
histogram kvd_event_loop_iteration_seconds                         processor time of each turn of the event loop: the sum's rate is its share of the one processor that it can use; not if embedded
histogram kvd_gc_pause_seconds{generation}                    how long Python's garbage collector stopped the process; not if embedded
gauge     kvd_outbox_requests                                 writes that no leader has taken yet
gauge     kvd_reads_pending                                   linearizable reads that wait
gauge     kvd_peer_queue_bytes{To}                            bytes that wait to be sent to a member; limited by peer-queue-bytes-max
gauge     kvd_storage_jobs                                    jobs for the disk that are not done
gauge     kvd_storage_job_seconds                             for how long the present job for the disk has run
gauge     kvd_save_seconds                                    for how long the disk has been at work on a save
gauge     kvd_connections                                     open client connections
gauge     kvd_watches                                         open watches of the v2 API
gauge     kvd_limit_used{option}                              how much is taken of what an option limits
gauge     kvd_limit{option}                                   the limit that is in force
gauge     kvd_store_index                                     the etcd index
gauge     kvd_history_first_index                             the oldest index that a watch can begin at
gauge     kvd_snapshot_index                                  the log index of the newest snapshot
gauge     kvd_snapshot_bytes                                  the size of the newest snapshot
gauge     kvd_snapshot_age_seconds                            the age of the newest snapshot; not if it was made before the start
gauge     kvd_state_compared_index                            the log index of the state that members compared last; 0: none yet
gauge     kvd_state_differs{To}                               1 if that member had another state than this one when they compared it last
gauge     kvd_snapshot_out_of_space                             1 while a snapshot, our own or the leader's, does not fit on the disk
gauge     kvd_disk_free_bytes                                 free bytes on the fuller of the file systems with data
gauge     kvd_disk_reserve_bytes                                free bytes below which writes are refused: disk-reserve-bytes
gauge     kvd_out_of_space                                    1 while writes are refused for lack of room
counter   kvd_audit_lines_lost_total                          lines of the audit log that its file did not take
counter   kvd_health_checks_total{healthy}                    answers of /health, by outcome
gauge     kvd_certificate_days_left{file}                     days until a TLS certificate ends
""")

# Metrics of the process from prometheus_client, two of them also by etcd's names.
PROCESS: Final = described("""
gauge     process_virtual_memory_bytes                        virtual memory
gauge     process_resident_memory_bytes                       resident memory
gauge     process_start_time_seconds                          when the process started, in seconds since 1970
counter   process_cpu_seconds_total                           processor time, user and system
gauge     process_open_fds                                    open file descriptors
gauge     process_max_fds                                     file descriptors that it may have
gauge     os_fd_used                                          as process_open_fds, by etcd's name
gauge     os_fd_limit                                         as process_max_fds, by etcd's name
""")

DEPRECATED_NAMES: Final = {
    "kvd_disk_reserve_bytes": "kvd_disk_floor_bytes",
    "kvd_event_loop_iteration_seconds": "kvd_event_loop_turn_seconds",
    "kvd_snapshot_out_of_space": "kvd_snapshot_lacks_room",
}
"""
Maps each renamed metric to its deprecated name. Both are exported until kvd 2.0.

kvctl and the web UI read the deprecated names, because 1.0 members have no others.
"""
