"""``kvctl move``: moves a cluster's keys to another cluster while programs go on writing."""
