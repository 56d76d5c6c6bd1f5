"""
The limits of the large transactions of ``apply`` and ``undo``.

The web UI has its own undo. Its tests compare it with these limits.
"""

from typing import Final

OPERATIONS_MAX: Final = 128
"""The default of ``max-txn-ops``."""
NESTED_OPERATIONS_MAX: Final = OPERATIONS_MAX // 2
"""A nested list may use only the operations that the outer list leaves over."""
APPLY_CHANGES_MAX: Final = 4000
"""The changes of one ``apply``. A transaction can have 4,096 operations in all."""
UNDO_CHANGES_MAX: Final = APPLY_CHANGES_MAX // 2
"""The changes of one ``undo``, which also compares each key."""
