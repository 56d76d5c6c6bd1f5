"""The Lease service, and the leader's clock that expires leases."""
