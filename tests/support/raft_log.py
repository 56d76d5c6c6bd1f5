"""Reads a whole Raft log, which kvd itself never does."""


def entries_of(log):
    return list(log.slice(log.offset + 1, log.last))
