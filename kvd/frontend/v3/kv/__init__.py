"""The KV service: ranges, puts, deletions, transactions and compaction."""
