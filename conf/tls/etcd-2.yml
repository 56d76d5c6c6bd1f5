# Member 2 of a three-member cluster on one machine, with TLS for clients and peers.
# README.rst shows how to generate the certificates.
name: etcd-2
data-dir: tls-2.kvd
listen-client-urls: https://127.0.0.1:22379
advertise-client-urls: https://127.0.0.1:22379
listen-peer-urls: https://127.0.0.1:22380
initial-advertise-peer-urls: https://127.0.0.1:22380
initial-cluster: etcd-1=https://127.0.0.1:12380,etcd-2=https://127.0.0.1:22380,etcd-3=https://127.0.0.1:32380
initial-cluster-token: etcd-cluster-tls
initial-cluster-state: new
client-transport-security:
  cert-file: certificates/server.pem
  key-file: certificates/server.key
  client-cert-auth: true
  trusted-ca-file: certificates/ca.pem
  client-crl-file: certificates/crl.pem
peer-transport-security:
  cert-file: certificates/peer.pem
  key-file: certificates/peer.key
  client-cert-auth: true
  trusted-ca-file: certificates/ca.pem
  allowed-cn: kvd peer
tls-reload-interval: 1000
