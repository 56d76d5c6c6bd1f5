# Member 2 of a three-member cluster on one machine. Start it with:
#   twistd -n --pidfile= kvd --config conf/cluster/etcd-2.yml
name: etcd-2
data-dir: etcd-2.kvd
listen-client-urls: http://127.0.0.1:22379
advertise-client-urls: http://127.0.0.1:22379
listen-peer-urls: http://127.0.0.1:22380
initial-advertise-peer-urls: http://127.0.0.1:22380
initial-cluster: etcd-1=http://127.0.0.1:12380,etcd-2=http://127.0.0.1:22380,etcd-3=http://127.0.0.1:32380
initial-cluster-token: etcd-cluster-token
initial-cluster-state: new
