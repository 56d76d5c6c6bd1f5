"""
Proxy: forwards client requests to the members of a cluster; its only data are their
peer URLs.
"""
