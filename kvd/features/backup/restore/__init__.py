"""
Turns a backup of kvd or etcd into the data directory of a new cluster.

``load`` reads a backup of any kind and writes the directory, and ``new_cluster`` gives
the data its new members. ``etcd_snapshot`` reads etcd's database. ``etcdutl_output``
recognizes a directory that etcd's own tool has restored, and ``etcd_conversion``
converts it. ``kvd.bootstrap`` handles the first start on the result.

This package may import ``archive``, ``directory`` and the layers below ``features``.
"""
