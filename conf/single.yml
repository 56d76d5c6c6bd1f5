# A single member on the loopback interface. Start it with make run, or with:
#   twistd -n --pidfile= kvd --config conf/single.yml
name: default
data-dir: default.kvd
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380
initial-cluster-token: etcd-cluster
initial-cluster-state: new
