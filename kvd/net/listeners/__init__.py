"""Ports: listeners by URL, over TCP, Unix sockets and TLS, and the services that have them."""
