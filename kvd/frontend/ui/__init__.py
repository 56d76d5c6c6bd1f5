"""The web page of a member: its files, and the private API that they ask."""
