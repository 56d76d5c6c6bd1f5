# Configuration of the local kvd member. For all options, see kvd --help-all or
# /usr/share/doc/kvd/docs/reference/configuration.rst. To apply changes: systemctl restart kvd
name: kvd
data-dir: /var/lib/kvd/data

# This is a single-member cluster for local clients. For three machines or for TLS, copy a
# file from /usr/share/doc/kvd/conf/machines or machines-tls before you first start kvd.
# The initial-* options apply whenever the member has no data. If you add members, list them
# all in initial-cluster, and set initial-cluster-state: existing.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: kvd=http://127.0.0.1:2380
initial-cluster-token: kvd
initial-cluster-state: new

# Continuous backup (docs/operations/backup.rst). Put the credentials in /etc/kvd/backup.env.
# backup-url: s3://BUCKET/PREFIX
# backup-retention: 168h
