# A three-member kvd cluster. Once it runs, repeat this command without STATE, so that
# members which have lost all their volumes do not start an empty cluster:
#
#     STATE=new docker compose -f deploy/compose.yml up
#
# Containers on the "clients" network connect to http://kvd1:2379 and so on. Applications
# on the host use http://localhost:2379, :22379 and :32379. Peer traffic is not encrypted,
# so each member listens for peers only at its fixed address on the "members" network.
# To see the status of all members:
#
#     docker compose -f deploy/compose.yml exec kvd1 kvctl top
x-member: &member
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: kvd
  restart: unless-stopped

x-cluster: &cluster
  KVD_INITIAL_CLUSTER: kvd1=http://172.29.238.11:2380,kvd2=http://172.29.238.12:2380,kvd3=http://172.29.238.13:2380
  KVD_INITIAL_CLUSTER_TOKEN: compose
  KVD_INITIAL_CLUSTER_STATE: ${STATE:-existing}

services:
  kvd1:
    <<: *member
    environment:
      <<: *cluster
      KVD_NAME: kvd1
      KVD_LISTEN_PEER_URLS: http://172.29.238.11:2380
      KVD_INITIAL_ADVERTISE_PEER_URLS: http://172.29.238.11:2380
      KVD_ADVERTISE_CLIENT_URLS: http://kvd1:2379
    networks:
      clients:
      members: {ipv4_address: 172.29.238.11}
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["kvd1:/var/lib/kvd"]
  kvd2:
    <<: *member
    environment:
      <<: *cluster
      KVD_NAME: kvd2
      KVD_LISTEN_PEER_URLS: http://172.29.238.12:2380
      KVD_INITIAL_ADVERTISE_PEER_URLS: http://172.29.238.12:2380
      KVD_ADVERTISE_CLIENT_URLS: http://kvd2:2379
    networks:
      clients:
      members: {ipv4_address: 172.29.238.12}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["kvd2:/var/lib/kvd"]
  kvd3:
    <<: *member
    environment:
      <<: *cluster
      KVD_NAME: kvd3
      KVD_LISTEN_PEER_URLS: http://172.29.238.13:2380
      KVD_INITIAL_ADVERTISE_PEER_URLS: http://172.29.238.13:2380
      KVD_ADVERTISE_CLIENT_URLS: http://kvd3:2379
    networks:
      clients:
      members: {ipv4_address: 172.29.238.13}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["kvd3:/var/lib/kvd"]

networks:
  clients:
  members:
    internal: true
    ipam:
      config: [{subnet: 172.29.238.0/28}]

volumes:
  kvd1:
  kvd2:
  kvd3:
