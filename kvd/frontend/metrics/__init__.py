"""
The Prometheus metrics of a member and its process.

``table`` describes every metric, ``collector`` reads their values, and ``exposition``
renders the page. Run ``make tables`` after changing the table.

This package may import the layers below ``frontend``, and siblings that do not import
it.
"""
