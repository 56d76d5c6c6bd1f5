"""
Admission control: shares a member's CPU time and memory fairly among its clients.

``docs/design/admission.rst`` explains the design. This package may import only
``kvd.base`` and ``kvd.config``.
"""
