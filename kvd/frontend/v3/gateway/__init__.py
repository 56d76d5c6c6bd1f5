"""The JSON gateway, which serves the v3 API over HTTP and WebSocket."""
