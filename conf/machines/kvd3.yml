# Member 3 of a cluster on the hosts kvd1, kvd2 and kvd3.
# Install this file as /etc/kvd/kvd.yml on kvd3.
name: kvd3
data-dir: /var/lib/kvd/data
listen-client-urls: http://0.0.0.0:2379
advertise-client-urls: http://kvd3:2379
# Without peer certificates, any host that can reach this port can modify the data.
# Restrict it to the members with a firewall.
listen-peer-urls: http://0.0.0.0:2380
initial-advertise-peer-urls: http://kvd3:2380
initial-cluster: kvd1=http://kvd1:2380,kvd2=http://kvd2:2380,kvd3=http://kvd3:2380
initial-cluster-token: kvd
# Change this to existing once the cluster runs, so that it never starts again empty.
initial-cluster-state: new
