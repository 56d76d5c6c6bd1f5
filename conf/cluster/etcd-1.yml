# Member 1 of a three-member cluster on one machine. Start it with:
#   twistd -n --pidfile= kvd --config conf/cluster/etcd-1.yml
name: etcd-1
data-dir: etcd-1.kvd
listen-client-urls: http://127.0.0.1:12379
advertise-client-urls: http://127.0.0.1:12379
listen-peer-urls: http://127.0.0.1:12380
initial-advertise-peer-urls: http://127.0.0.1:12380
initial-cluster: etcd-1=http://127.0.0.1:12380,etcd-2=http://127.0.0.1:22380,etcd-3=http://127.0.0.1:32380
initial-cluster-token: etcd-cluster-token
initial-cluster-state: new
