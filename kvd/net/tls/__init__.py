"""
TLS for clients and peers: certificates, handshakes and rotation.

This package may import the layers below ``net``, and siblings that do not import it.
"""
