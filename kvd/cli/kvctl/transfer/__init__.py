"""Keys out of clusters and files, and into them: ``kvctl export``, ``import``, and the stores of ``move``."""
