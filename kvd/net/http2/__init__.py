"""HTTP/2: frames to streams and back; knows no etcd, and of gRPC only its time-out."""
