"""
The Auth service, its tokens, and the authorization of every v3 call.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
