"""An in-memory cluster with v3 authentication, and shorthands to manage its users."""

from kvd.testing import InMemoryCluster


class SecuredCluster(InMemoryCluster):
    """A cluster in which each user has the password ``pw`` and a role of its name."""

    def manage(self, method, **message):
        """Call a method below ``/v3/auth`` as root."""
        with_root = self.v3("root")
        result = self.result_of(with_root.call(f"auth/{method}", message))
        self.result_of(with_root.close())
        return result

    def enable(self):
        self.add_user("root")
        self.manage("enable")

    def add_user(self, name, *grants):
        """Add a user. A grant is like ``READ /key`` or ``READWRITE /prefix/*``."""
        self.manage("user/add", name=name, password="pw")
        self.manage("role/add", name=name)
        self.manage("user/grant", user=name, role=name)
        for grant in grants:
            kind, pattern = grant.split()
            key = pattern.removesuffix("*").encode()
            end = key[:-1] + bytes([key[-1] + 1]) if pattern.endswith("*") else b""
            permission = {"permType": kind, "key": key, "range_end": end}
            self.manage("role/grant", name=name, perm=permission)

    def v2(self, user, *members):
        return self.client(*members, auth=(user, "pw"))

    def v3(self, user, *members):
        return self.v3_client(*members, auth=(user, "pw"))
