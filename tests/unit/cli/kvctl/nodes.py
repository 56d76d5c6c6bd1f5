"""Builders for v2 tree nodes."""

from kvd.cli.kvctl.apis.v2_keys import V2Node

TIME = "2030-01-01T00:00:00Z"


def leaf(key, value="v", *, ttl=None):
    return V2Node(key, False, value, None, 1, 1, "" if ttl is None else TIME, ttl or 0)


def directory(key, *nodes, ttl=None):
    return V2Node(key, True, "", nodes, 1, 1, "" if ttl is None else TIME, ttl or 0)


def root(*nodes):
    return directory("", *nodes)
