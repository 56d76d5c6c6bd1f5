"""Enables v2 or v3 authentication for the tests of the backup routes."""


def enable_v2_auth(member):
    auth = member.client().auth
    member.result_of(auth.create_user("root", "v2"))
    member.result_of(auth.create_user("ann", "v2"))
    member.result_of(auth.enable())


def enable_v3_auth(member):
    client = member.v3_client()
    for method, message in (
        ("user/add", {"name": "root", "password": "v3"}),
        ("user/add", {"name": "ann", "password": "v3"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        member.result_of(client.call(f"auth/{method}", message))
