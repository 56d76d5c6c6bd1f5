"""
The first start after a restore, with ``force-new-cluster``, or on a copy.

Clients of the lost cluster may have seen revisions that the data lacks. ``high_water``
estimates the highest of them, and the start *bumps* the revision above it. ``force``
does that for a sole member, with the entries that ``forced_log`` builds. ``restored``
does it for several members that have restored the same data, and ``copied`` for a sole
voter whose files another program has copied.

This package may import the layers below ``bootstrap``, and siblings that do not import
it.
"""
