"""
The JSON gateway, which serves the v3 API over HTTP and WebSocket.

This package may import the rest of ``frontend.v3``, and what that package may import.
"""
