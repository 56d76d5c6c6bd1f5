# Every option with its default. Copy what you change; the rest needs no line.
# docs/configuration.rst says how file, environment and flags go together.

# this member's name, unique in its cluster
name: default

# where this member keeps its log, its snapshots and its identity
data-dir: default.kvd

# a separate folder for the log; empty: inside data-dir
wal-dir: ""

# applied entries between two snapshots; 0: the default
snapshot-count: 100000

# log entries kept behind a snapshot for slow followers
snapshot-catchup-entries: 5000

# time between two heartbeats of a leader
heartbeat-interval: 100

# a follower that hears no leader for once to twice this time starts an
# election; at least five heartbeats, at most 50000
election-timeout: 1000

# snapshot files kept; 0: all
max-snapshots: 5

# log segment files kept; 0: all
max-wals: 5

# URLs to listen on for clients: an address or localhost, or unix:///path
listen-client-urls: http://localhost:2379

# more URLs to listen on for clients
listen-client-http-urls: ""

# client URLs that this member advertises to clients; required with
# listen-client-urls
advertise-client-urls: http://localhost:2379

# URLs to listen on for the other members: an address or localhost
listen-peer-urls: http://localhost:2380

# peer URLs that this member advertises to the other members; used when the
# cluster is founded
initial-advertise-peer-urls: http://localhost:2380

# the founding members; used when the cluster is founded
initial-cluster: default=http://localhost:2380

# tells apart clusters with the same URLs; used when the cluster is founded
initial-cluster-token: etcd-cluster

# new: found the cluster; existing: join one that runs
initial-cluster-state: new

# URL of a token at a discovery service, through which the founding members
# find each other
discovery: ""

# what to do when the cluster of the discovery URL is complete without this
# member
discovery-fallback: proxy

# HTTP proxy for requests to the discovery service
discovery-proxy: ""

# domain whose DNS SRV records name the founding members
discovery-srv: ""

# suffix of the SRV service name: _etcd-server-NAME
discovery-srv-name: ""

# origins of other sites whose pages may read, and write; *: all may read;
# empty: none
cors: ""

# Host headers answered over plain HTTP; * or empty: all
host-whitelist: "*"

# lowest severity that is logged
log-level: info

# the same as log-level: debug; overrides log-level
debug: false

# log levels of single packages: etcd's names, or packages of kvd such as http
log-package-levels: ""

# log format; capnslog: lines of text, as twistd writes them; zap: a JSON
# object a line
logger: capnslog

# log destinations: default (standard error, or as twistd's --logfile says),
# stdout, stderr, systemd/journal (the same as stderr), files
log-outputs: default

# start a new cluster of this member alone, from its own data or a backup; for
# one start, when the other members are lost for good
force-new-cluster: false

# additional URLs to listen on that serve /metrics, /health, /livez and
# /readyz only
listen-metrics-urls: ""

# etcd's extensive adds histograms of gRPC methods; here both are the same
metrics: basic

# refuse a membership change that would lose quorum
strict-reconfig-check: true

# hold a trial vote before an election, so that a member that was cut off does
# not disturb the cluster
pre-vote: true

# serve the v2 API; without it its paths are not there, as in etcd
enable-v2: true

# serve the v3 API as JSON, too, below /v3/
enable-grpc-gateway: true

# operations in each list of a v3 transaction
max-txn-ops: 128

# bytes that the v3 store may take, with its history, and a quarter of them
# for leases; 0: 2 GiB, negative: any
quota-backend-bytes: 0

# what auto-compaction-retention counts: time, or revisions
auto-compaction-mode: periodic

# history of the v3 store that the leader leaves when it compacts: hours, a
# duration, or with auto-compaction-mode revision a number; 0: it never does
auto-compaction-retention: 0

# time without an event after which a v3 watcher that wants to know is told
# how far it is; at least 100ms
watch-progress-notify-interval: 10m

# the leader logs every 5 minutes how much time long leases have left, so that
# they do not begin anew when another member leads
experimental-enable-lease-checkpoint: false

# etcd's newer names of experimental options; LeaseCheckpoint has an effect,
# the others have none
feature-gates: ""

# size limit of a v3 request that goes into the log; of a gRPC message 512 KiB
# more. Requests of the v2 API have request-bytes-max
max-request-bytes: 1572864

# concurrent requests on one HTTP/2 connection
max-concurrent-streams: 4096

# silence of an HTTP/2 client after which it is asked for a sign of life; 0:
# never
grpc-keepalive-interval: 2h

# time limit for that sign
grpc-keepalive-timeout: 20s

# on: run as a proxy, which is no member itself and forwards requests to those
# of initial-cluster; readonly: forward GET only
proxy: off

# a proxy sends no requests for this long to a member that did not answer
proxy-failure-wait: 5000

# time between two refreshes of a proxy's list of members; a second while it
# knows none and this is at least 30000
proxy-refresh-interval: 30000

# time limit for a proxy to connect to a member
proxy-dial-timeout: 1000

# time limit for a member's machine to acknowledge what a proxy sends; 0: the
# system's, about a quarter of an hour
proxy-write-timeout: 5000

# a proxy drops a connection on which the member sends nothing for this long,
# which ends quiet watches too; 0: never
proxy-read-timeout: 0

# bcrypt cost of new passwords; each step doubles the time of a password check
bcrypt-cost: 10

# tokens of the v3 API: simple, or signed:
# jwt,sign-method=RS256,priv-key=FILE; also pub-key=FILE, and ttl=5m
auth-token: simple

# seconds after its last use when a simple token ends
auth-token-ttl: 300

# certificate for https client URLs, with its chain
cert-file: ""

# private key of cert-file, without a password
key-file: ""

# require client certificates; the common name is the user (authentication)
client-cert-auth: false

# CA certificates that verify clients; setting it requires client certificates
trusted-ca-file: ""

# old: trusted-ca-file and client-cert-auth in one
ca-file: ""

# without cert-file: generate one, in data-dir/fixtures/client
auto-tls: false

# revocation list (CRL) of client certificates
client-crl-file: ""

# common names that client certificates may have; empty: any
client-cert-allowed-cn: ""

# host names of which client certificates must contain one; empty: any
client-cert-allowed-hostname: ""

# certificate for https peer URLs, with its chain
peer-cert-file: ""

# private key of peer-cert-file, without a password
peer-key-file: ""

# require certificates of the other members
peer-client-cert-auth: false

# CA certificates that verify members; setting it requires members'
# certificates
peer-trusted-ca-file: ""

# old: peer-trusted-ca-file and peer-client-cert-auth in one
peer-ca-file: ""

# without peer-cert-file: generate one, in data-dir/fixtures/peer
peer-auto-tls: false

# revocation list (CRL) of members' certificates
peer-crl-file: ""

# common names that members' certificates may have; empty: any
peer-cert-allowed-cn: ""

# host names of which members' certificates must contain one; empty: any
peer-cert-allowed-hostname: ""

# cipher suites for TLS 1.2, by Go's names; empty: those with forward secrecy
# and AEAD
cipher-suites: ""

# oldest version of TLS; empty: TLS1.2
tls-min-version: ""

# newest version of TLS; empty: any
tls-max-version: ""

# time limit for a TLS handshake, from the beginning of the connection
tls-handshake-timeout: 10000

# concurrent unfinished TLS handshakes of one port
tls-handshakes-max: 1000

# time between two checks for changed certificates, keys and revocation lists
tls-reload-interval: 10000

# DNS servers for the records of discovery-srv; empty: those of
# /etc/resolv.conf
name-servers: ""

# size at which a log segment is closed and the next one begins
segment-bytes: 67108864

# disk space allocated ahead in the log, which makes syncs cheaper; 0: none
segment-preallocate-bytes: 4194304

# free disk space below which writes are refused; reads go on
disk-reserve-bytes: 67108864

# time between two checks of the free disk space
disk-check-interval: 1000

# time between two comparisons of the members' states, which the leader
# starts; a member that differs from the majority stops; 0: never
state-check-interval: 3600000

# size limit of a request body
request-bytes-max: 10485760

# size limit of all headers of a request together
header-bytes-max: 1048576

# number of headers of one request
header-count-max: 500

# size limit of a request line
request-line-bytes-max: 1048576

# names in one key: the depth limit of the tree
path-depth-max: 4096

# size limit of a key
path-bytes-max: 65536

# time limit for a request's headers, from their first byte
header-timeout: 60000

# time limit for a request's body, from the end of its headers, and for a
# client to take some of its answer
body-timeout: 300000

# time without a request after which a connection is closed; 0: never; an open
# watch is a request
idle-timeout: 0

# concurrent client connections
connections-max: 10000

# pipelined requests of one connection answered before other connections have
# their turn
pipelined-max: 64

# concurrent watchers
watchers-max: 100000

# events kept for waitIndex, also over restarts, as long as they weigh no more
# than 32 MiB together; etcd keeps 1000
event-history: 1000

# events that the client of a stream may be behind before the stream is ended
stream-backlog-max: 1000

# writes waiting at one time to be committed to the log
proposals-pending-max: 20000

# size limit of all writes that wait for a leader, and at a proxy of all
# bodies that wait for an answer; more are refused
outbox-bytes-max: 268435456

# size limit of the messages queued for one other member; more are dropped
peer-queue-bytes-max: 16777216

# nesting depth of a JSON request body
json-depth-max: 64

# cached credentials that were right, and as many that were wrong
auth-cache-max: 10000

# concurrent password checks, each on a processor
auth-checks-running-max: 2

# queued password checks; clients with a recent wrong password are dropped
# first
auth-checks-waiting-max: 256

# the web page below /ui/ on the client port: off, view, or edit, which offers
# changes. view protects nothing, since the API stands beside it
ui: view

# name of the cluster on its web page
ui-title: ""

# memory for the changes that the web page shows
ui-changes-bytes-max: 16777216

# concurrent open web pages that are kept current
ui-streams-max: 100

# where this member writes a line for each request that changes something, or
# is refused: stdout, stderr or a file; empty: nowhere
audit-log: ""

# etcd version reported to clients, for tools that require a minimum version.
# It does not change how kvd behaves
reported-etcd-version: 3.5.27

# a member added through this one votes at once, as in etcd; otherwise it
# joins as a learner, and votes once it has caught up
join-as-voter: false

# time that the event loop may stand still, serving neither clients nor
# members, before the process ends; 0: no limit
hang-timeout: 60000
