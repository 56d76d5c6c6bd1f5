"""
The messages, enumerations and methods of etcd's v3 API, complete up to etcd 3.7.1.

One table serves every client: fields and methods were added over the years, and none was
ever given another number. ::

    package NAME                                what follows belongs to it
    enum NAME: number=VALUE ...
    NAME { number field:type; ... }             a message
    service NAME
      METHOD: REQUEST -> [stream] RESPONSE; traits

A type is ``bytes``, ``str``, ``bool``, ``i64``, ``u64``, ``u32``, an enumeration or a message;
``*`` before it: repeated; ``|name`` behind it: member of this oneof. A line that is indented
by four goes on with the one before.
The package ``kvdpb`` is kvd's own: log entries and extensions.

The traits of a method are what the checks before each call need to know::

    reads       it changes nothing, whatever is asked for
    signs-in    it proves a user's name, and changes nothing either
    patient     it waits for other clients, for as long as it takes
    no-user     it needs no user
    own-check   it checks its user itself, once it knows that its request is no longer than allowed
    of-others   it is made of calls of other methods, which check its user; errors get another
                status there
    members     it changes the members or their leader, which belong to the v2 API, too
    learner     a member that stays a learner answers it
"""

from __future__ import annotations

from typing import Final

TABLE: Final = """\
package mvccpb
enum Event.EventType: 0=PUT 1=DELETE
KeyValue { 1 key:bytes; 2 create_revision:i64; 3 mod_revision:i64; 4 version:i64;
    5 value:bytes; 6 lease:i64 }
Event { 1 type:Event.EventType; 2 kv:KeyValue; 3 prev_kv:KeyValue }
package authpb
enum Permission.Type: 0=READ 1=WRITE 2=READWRITE
UserAddOptions { 1 no_password:bool }
User { 1 name:bytes; 2 password:bytes; 3 roles:*str; 4 options:UserAddOptions }
Permission { 1 permType:Permission.Type; 2 key:bytes; 3 range_end:bytes }
Role { 1 name:bytes; 2 keyPermission:*Permission }
package etcdserverpb
enum AlarmRequest.AlarmAction: 0=GET 1=ACTIVATE 2=DEACTIVATE
enum AlarmType: 0=NONE 1=NOSPACE 2=CORRUPT
enum Compare.CompareResult: 0=EQUAL 1=GREATER 2=LESS 3=NOT_EQUAL
enum Compare.CompareTarget: 0=VERSION 1=CREATE 2=MOD 3=VALUE 4=LEASE
enum DowngradeRequest.DowngradeAction: 0=VALIDATE 1=ENABLE 2=CANCEL
enum RangeRequest.SortOrder: 0=NONE 1=ASCEND 2=DESCEND
enum RangeRequest.SortTarget: 0=KEY 1=VERSION 2=CREATE 3=MOD 4=VALUE
enum WatchCreateRequest.FilterType: 0=NOPUT 1=NODELETE
ResponseHeader { 1 cluster_id:u64; 2 member_id:u64; 3 revision:i64; 4 raft_term:u64 }
RangeRequest { 1 key:bytes; 2 range_end:bytes; 3 limit:i64; 4 revision:i64;
    5 sort_order:RangeRequest.SortOrder; 6 sort_target:RangeRequest.SortTarget;
    7 serializable:bool; 8 keys_only:bool; 9 count_only:bool; 10 min_mod_revision:i64;
    11 max_mod_revision:i64; 12 min_create_revision:i64; 13 max_create_revision:i64 }
RangeResponse { 1 header:ResponseHeader; 2 kvs:*mvccpb.KeyValue; 3 more:bool;
    4 count:i64 }
PutRequest { 1 key:bytes; 2 value:bytes; 3 lease:i64; 4 prev_kv:bool;
    5 ignore_value:bool; 6 ignore_lease:bool }
PutResponse { 1 header:ResponseHeader; 2 prev_kv:mvccpb.KeyValue }
DeleteRangeRequest { 1 key:bytes; 2 range_end:bytes; 3 prev_kv:bool }
DeleteRangeResponse { 1 header:ResponseHeader; 2 deleted:i64;
    3 prev_kvs:*mvccpb.KeyValue }
RequestOp { 1 request_range:RangeRequest|request; 2 request_put:PutRequest|request;
    3 request_delete_range:DeleteRangeRequest|request;
    4 request_txn:TxnRequest|request }
ResponseOp { 1 response_range:RangeResponse|response;
    2 response_put:PutResponse|response;
    3 response_delete_range:DeleteRangeResponse|response;
    4 response_txn:TxnResponse|response }
Compare { 1 result:Compare.CompareResult; 2 target:Compare.CompareTarget; 3 key:bytes;
    4 version:i64|target_union; 5 create_revision:i64|target_union;
    6 mod_revision:i64|target_union; 7 value:bytes|target_union;
    8 lease:i64|target_union; 64 range_end:bytes }
TxnRequest { 1 compare:*Compare; 2 success:*RequestOp; 3 failure:*RequestOp }
TxnResponse { 1 header:ResponseHeader; 2 succeeded:bool; 3 responses:*ResponseOp }
CompactionRequest { 1 revision:i64; 2 physical:bool }
CompactionResponse { 1 header:ResponseHeader }
HashRequest {  }
HashKVRequest { 1 revision:i64 }
HashKVResponse { 1 header:ResponseHeader; 2 hash:u32; 3 compact_revision:i64;
    4 hash_revision:i64 }
HashResponse { 1 header:ResponseHeader; 2 hash:u32 }
SnapshotRequest {  }
SnapshotResponse { 1 header:ResponseHeader; 2 remaining_bytes:u64; 3 blob:bytes;
    4 version:str }
WatchRequest { 1 create_request:WatchCreateRequest|request_union;
    2 cancel_request:WatchCancelRequest|request_union;
    3 progress_request:WatchProgressRequest|request_union }
WatchCreateRequest { 1 key:bytes; 2 range_end:bytes; 3 start_revision:i64;
    4 progress_notify:bool; 5 filters:*WatchCreateRequest.FilterType; 6 prev_kv:bool;
    7 watch_id:i64; 8 fragment:bool }
WatchCancelRequest { 1 watch_id:i64 }
WatchProgressRequest {  }
WatchResponse { 1 header:ResponseHeader; 2 watch_id:i64; 3 created:bool;
    4 canceled:bool; 5 compact_revision:i64; 6 cancel_reason:str; 7 fragment:bool;
    11 events:*mvccpb.Event }
LeaseGrantRequest { 1 TTL:i64; 2 ID:i64 }
LeaseGrantResponse { 1 header:ResponseHeader; 2 ID:i64; 3 TTL:i64; 4 error:str }
LeaseRevokeRequest { 1 ID:i64 }
LeaseRevokeResponse { 1 header:ResponseHeader }
LeaseCheckpoint { 1 ID:i64; 2 remaining_TTL:i64 }
LeaseCheckpointRequest { 1 checkpoints:*LeaseCheckpoint }
LeaseCheckpointResponse { 1 header:ResponseHeader }
LeaseKeepAliveRequest { 1 ID:i64 }
LeaseKeepAliveResponse { 1 header:ResponseHeader; 2 ID:i64; 3 TTL:i64 }
LeaseTimeToLiveRequest { 1 ID:i64; 2 keys:bool }
LeaseTimeToLiveResponse { 1 header:ResponseHeader; 2 ID:i64; 3 TTL:i64;
    4 grantedTTL:i64; 5 keys:*bytes }
LeaseLeasesRequest {  }
LeaseStatus { 1 ID:i64 }
LeaseLeasesResponse { 1 header:ResponseHeader; 2 leases:*LeaseStatus }
Member { 1 ID:u64; 2 name:str; 3 peerURLs:*str; 4 clientURLs:*str; 5 isLearner:bool }
MemberAddRequest { 1 peerURLs:*str; 2 isLearner:bool }
MemberAddResponse { 1 header:ResponseHeader; 2 member:Member; 3 members:*Member }
MemberRemoveRequest { 1 ID:u64 }
MemberRemoveResponse { 1 header:ResponseHeader; 2 members:*Member }
MemberUpdateRequest { 1 ID:u64; 2 peerURLs:*str }
MemberUpdateResponse { 1 header:ResponseHeader; 2 members:*Member }
MemberListRequest { 1 linearizable:bool }
MemberListResponse { 1 header:ResponseHeader; 2 members:*Member }
MemberPromoteRequest { 1 ID:u64 }
MemberPromoteResponse { 1 header:ResponseHeader; 2 members:*Member }
DefragmentRequest {  }
DefragmentResponse { 1 header:ResponseHeader }
MoveLeaderRequest { 1 targetID:u64 }
MoveLeaderResponse { 1 header:ResponseHeader }
AlarmRequest { 1 action:AlarmRequest.AlarmAction; 2 memberID:u64; 3 alarm:AlarmType }
AlarmMember { 1 memberID:u64; 2 alarm:AlarmType }
AlarmResponse { 1 header:ResponseHeader; 2 alarms:*AlarmMember }
DowngradeRequest { 1 action:DowngradeRequest.DowngradeAction; 2 version:str }
DowngradeResponse { 1 header:ResponseHeader; 2 version:str }
StatusRequest {  }
StatusResponse { 1 header:ResponseHeader; 2 version:str; 3 dbSize:i64; 4 leader:u64;
    5 raftIndex:u64; 6 raftTerm:u64; 7 raftAppliedIndex:u64; 8 errors:*str;
    9 dbSizeInUse:i64; 10 isLearner:bool; 11 storageVersion:str; 12 dbSizeQuota:i64;
    13 downgradeInfo:DowngradeInfo }
DowngradeInfo { 1 enabled:bool; 2 targetVersion:str }
AuthEnableRequest {  }
AuthDisableRequest {  }
AuthStatusRequest {  }
AuthenticateRequest { 1 name:str; 2 password:str }
AuthUserAddRequest { 1 name:str; 2 password:str; 3 options:authpb.UserAddOptions;
    4 hashedPassword:str }
AuthUserGetRequest { 1 name:str }
AuthUserDeleteRequest { 1 name:str }
AuthUserChangePasswordRequest { 1 name:str; 2 password:str; 3 hashedPassword:str }
AuthUserGrantRoleRequest { 1 user:str; 2 role:str }
AuthUserRevokeRoleRequest { 1 name:str; 2 role:str }
AuthRoleAddRequest { 1 name:str }
AuthRoleGetRequest { 1 role:str }
AuthUserListRequest {  }
AuthRoleListRequest {  }
AuthRoleDeleteRequest { 1 role:str }
AuthRoleGrantPermissionRequest { 1 name:str; 2 perm:authpb.Permission }
AuthRoleRevokePermissionRequest { 1 role:str; 2 key:bytes; 3 range_end:bytes }
AuthEnableResponse { 1 header:ResponseHeader }
AuthDisableResponse { 1 header:ResponseHeader }
AuthStatusResponse { 1 header:ResponseHeader; 2 enabled:bool; 3 authRevision:u64 }
AuthenticateResponse { 1 header:ResponseHeader; 2 token:str }
AuthUserAddResponse { 1 header:ResponseHeader }
AuthUserGetResponse { 1 header:ResponseHeader; 2 roles:*str }
AuthUserDeleteResponse { 1 header:ResponseHeader }
AuthUserChangePasswordResponse { 1 header:ResponseHeader }
AuthUserGrantRoleResponse { 1 header:ResponseHeader }
AuthUserRevokeRoleResponse { 1 header:ResponseHeader }
AuthRoleAddResponse { 1 header:ResponseHeader }
AuthRoleGetResponse { 1 header:ResponseHeader; 2 perm:*authpb.Permission }
AuthRoleListResponse { 1 header:ResponseHeader; 2 roles:*str }
AuthUserListResponse { 1 header:ResponseHeader; 2 users:*str }
AuthRoleDeleteResponse { 1 header:ResponseHeader }
AuthRoleGrantPermissionResponse { 1 header:ResponseHeader }
AuthRoleRevokePermissionResponse { 1 header:ResponseHeader }
RangeStreamResponse { 1 range_response:RangeResponse }
service KV
  Range: RangeRequest -> RangeResponse; reads own-check
  RangeStream: RangeRequest -> stream RangeStreamResponse
  Put: PutRequest -> PutResponse; own-check
  DeleteRange: DeleteRangeRequest -> DeleteRangeResponse; own-check
  Txn: TxnRequest -> TxnResponse; own-check
  Compact: CompactionRequest -> CompactionResponse
service Watch
  Watch: stream WatchRequest -> stream WatchResponse; reads
service Lease
  LeaseGrant: LeaseGrantRequest -> LeaseGrantResponse
  LeaseRevoke: LeaseRevokeRequest -> LeaseRevokeResponse
  LeaseKeepAlive: stream LeaseKeepAliveRequest -> stream LeaseKeepAliveResponse
  LeaseTimeToLive: LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse; reads
  LeaseLeases: LeaseLeasesRequest -> LeaseLeasesResponse; reads
service Cluster
  MemberAdd: MemberAddRequest -> MemberAddResponse; members
  MemberRemove: MemberRemoveRequest -> MemberRemoveResponse; members
  MemberUpdate: MemberUpdateRequest -> MemberUpdateResponse; members
  MemberList: MemberListRequest -> MemberListResponse; reads no-user
  MemberPromote: MemberPromoteRequest -> MemberPromoteResponse; members
service Maintenance
  Alarm: AlarmRequest -> AlarmResponse
  Status: StatusRequest -> StatusResponse; reads no-user learner
  Defragment: DefragmentRequest -> DefragmentResponse
  Hash: HashRequest -> HashResponse; reads
  HashKV: HashKVRequest -> HashKVResponse; reads
  Snapshot: SnapshotRequest -> stream SnapshotResponse; reads learner
  MoveLeader: MoveLeaderRequest -> MoveLeaderResponse; members
  Downgrade: DowngradeRequest -> DowngradeResponse
service Auth
  AuthEnable: AuthEnableRequest -> AuthEnableResponse
  AuthDisable: AuthDisableRequest -> AuthDisableResponse
  AuthStatus: AuthStatusRequest -> AuthStatusResponse; reads no-user
  Authenticate: AuthenticateRequest -> AuthenticateResponse; signs-in no-user
  UserAdd: AuthUserAddRequest -> AuthUserAddResponse
  UserGet: AuthUserGetRequest -> AuthUserGetResponse; reads
  UserList: AuthUserListRequest -> AuthUserListResponse; reads
  UserDelete: AuthUserDeleteRequest -> AuthUserDeleteResponse
  UserChangePassword: AuthUserChangePasswordRequest -> AuthUserChangePasswordResponse
  UserGrantRole: AuthUserGrantRoleRequest -> AuthUserGrantRoleResponse
  UserRevokeRole: AuthUserRevokeRoleRequest -> AuthUserRevokeRoleResponse
  RoleAdd: AuthRoleAddRequest -> AuthRoleAddResponse
  RoleGet: AuthRoleGetRequest -> AuthRoleGetResponse; reads
  RoleList: AuthRoleListRequest -> AuthRoleListResponse; reads
  RoleDelete: AuthRoleDeleteRequest -> AuthRoleDeleteResponse
  RoleGrantPermission: AuthRoleGrantPermissionRequest -> AuthRoleGrantPermissionResponse
  RoleRevokePermission: AuthRoleRevokePermissionRequest ->
    AuthRoleRevokePermissionResponse
package v3lockpb
LockRequest { 1 name:bytes; 2 lease:i64 }
LockResponse { 1 header:etcdserverpb.ResponseHeader; 2 key:bytes }
UnlockRequest { 1 key:bytes }
UnlockResponse { 1 header:etcdserverpb.ResponseHeader }
service Lock
  Lock: LockRequest -> LockResponse; patient of-others
  Unlock: UnlockRequest -> UnlockResponse; of-others
package v3electionpb
CampaignRequest { 1 name:bytes; 2 lease:i64; 3 value:bytes }
CampaignResponse { 1 header:etcdserverpb.ResponseHeader; 2 leader:LeaderKey }
LeaderKey { 1 name:bytes; 2 key:bytes; 3 rev:i64; 4 lease:i64 }
LeaderRequest { 1 name:bytes }
LeaderResponse { 1 header:etcdserverpb.ResponseHeader; 2 kv:mvccpb.KeyValue }
ResignRequest { 1 leader:LeaderKey }
ResignResponse { 1 header:etcdserverpb.ResponseHeader }
ProclaimRequest { 1 leader:LeaderKey; 2 value:bytes }
ProclaimResponse { 1 header:etcdserverpb.ResponseHeader }
service Election
  Campaign: CampaignRequest -> CampaignResponse; patient of-others
  Proclaim: ProclaimRequest -> ProclaimResponse; of-others
  Leader: LeaderRequest -> LeaderResponse; reads of-others
  Observe: LeaderRequest -> stream LeaderResponse; reads of-others
  Resign: ResignRequest -> ResignResponse; of-others
package grpc.health.v1
enum HealthCheckResponse.ServingStatus: 0=UNKNOWN 1=SERVING 2=NOT_SERVING
    3=SERVICE_UNKNOWN
HealthCheckRequest { 1 service:str }
HealthCheckResponse { 1 status:HealthCheckResponse.ServingStatus }
service Health
  Check: HealthCheckRequest -> HealthCheckResponse; reads no-user
  Watch: HealthCheckRequest -> stream HealthCheckResponse; reads no-user
package kvdpb
Request { 1 put:etcdserverpb.PutRequest|request;
    2 delete_range:etcdserverpb.DeleteRangeRequest|request;
    3 txn:etcdserverpb.TxnRequest|request;
    4 compaction:etcdserverpb.CompactionRequest|request;
    5 lease_grant:etcdserverpb.LeaseGrantRequest|request;
    6 lease_revoke:etcdserverpb.LeaseRevokeRequest|request;
    7 lease_checkpoint:etcdserverpb.LeaseCheckpointRequest|request;
    8 alarm:etcdserverpb.AlarmRequest|request;
    9 auth_enable:etcdserverpb.AuthEnableRequest|request;
    10 auth_disable:etcdserverpb.AuthDisableRequest|request;
    11 user_add:etcdserverpb.AuthUserAddRequest|request;
    12 user_delete:etcdserverpb.AuthUserDeleteRequest|request;
    13 user_change_password:etcdserverpb.AuthUserChangePasswordRequest|request;
    14 user_grant_role:etcdserverpb.AuthUserGrantRoleRequest|request;
    15 user_revoke_role:etcdserverpb.AuthUserRevokeRoleRequest|request;
    16 role_add:etcdserverpb.AuthRoleAddRequest|request;
    17 role_delete:etcdserverpb.AuthRoleDeleteRequest|request;
    18 role_grant_permission:etcdserverpb.AuthRoleGrantPermissionRequest|request;
    19 role_revoke_permission:etcdserverpb.AuthRoleRevokePermissionRequest|request;
    20 issue_token:IssueTokenRequest|request;
    21 import_keys:ImportKeysRequest|request;
    30 requester:Requester }
IssueTokenRequest { 1 user:str; 2 secret:str }
Requester { 1 user:str; 2 revision:u64; 3 is_member:bool }
StoredLease { 1 ID:i64; 2 TTL:i64; 3 RemainingTTL:i64 }
StoredAccounts { 1 enabled:bool; 2 revision:u64; 3 since:u64 }
StoredUser { 1 name:str; 2 password_hash:str; 3 roles:*str; 4 since:u64; 5 created:u64 }
StoredRole { 1 name:str; 2 permission:authpb.Permission }
ImportKeysRequest { 1 kvs:*mvccpb.KeyValue }
ImportKeysResponse { 1 header:etcdserverpb.ResponseHeader }
service Migration
  ImportKeys: ImportKeysRequest -> ImportKeysResponse
"""
