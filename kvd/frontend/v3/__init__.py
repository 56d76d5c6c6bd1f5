"""
The services of the v3 API, and its JSON gateway.

Each service is a subpackage, unless it fits in one module (``cluster``, ``health`` and
``migration``). The other modules are shared by all services; start with ``calls``.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
