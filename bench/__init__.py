"""Benchmarks and soak tests. ``python -m bench`` lists them."""
