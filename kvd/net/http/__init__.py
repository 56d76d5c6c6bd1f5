"""
HTTP/1.0 and 1.1 by Go's rules: connections, requests, answers, for every port alike.
"""
