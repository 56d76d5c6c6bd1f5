"""
The Lease service, and the leader's clock that expires leases.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
