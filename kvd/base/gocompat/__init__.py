"""Rules of Go's standard library that clients of etcd can see."""
