# Member 1 of a cluster on the hosts kvd1, kvd2 and kvd3, with TLS.
# Install this file as /etc/kvd/kvd.yml on kvd1.
# docs/operations/installation.rst shows how to generate the certificates.
name: kvd1
data-dir: /var/lib/kvd/data
listen-client-urls: https://0.0.0.0:2379
advertise-client-urls: https://kvd1:2379
listen-peer-urls: https://0.0.0.0:2380
initial-advertise-peer-urls: https://kvd1:2380
initial-cluster: kvd1=https://kvd1:2380,kvd2=https://kvd2:2380,kvd3=https://kvd3:2380
initial-cluster-token: kvd
# Change this to existing once the cluster runs, so that it never starts again empty.
initial-cluster-state: new
client-transport-security:
  cert-file: /etc/kvd/certificates/server.pem
  key-file: /etc/kvd/certificates/server.key
  client-cert-auth: true
  trusted-ca-file: /etc/kvd/certificates/ca.pem
  client-crl-file: /etc/kvd/certificates/crl.pem
peer-transport-security:
  cert-file: /etc/kvd/certificates/peer.pem
  key-file: /etc/kvd/certificates/peer.key
  client-cert-auth: true
  trusted-ca-file: /etc/kvd/certificates/ca.pem
  allowed-cn: kvd peer
