"""
The behavior of Go's standard library that etcd's clients can observe.

This package may import ``kvd.errors``, and siblings that do not import it.
"""
