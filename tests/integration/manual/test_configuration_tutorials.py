"""The tutorials of ``apply``, ``render`` and ``register``, with TLS and one prefix."""

import pytest

from tests.integration.conftest import require
from tests.support.certificates import make_certificates
from tests.support.pages import Line, steps
from tests.support.servers import missing_tools

pytestmark = pytest.mark.slow

CONFIGURATION = "docs/tutorials/live-configuration.rst"
CHAPTERS = (
    "Apply the settings",
    "Give them to a program",
    "Review a change",
    "Roll back",
)
DISCOVERY = "docs/tutorials/service-discovery.rst"
SECURE, PLAIN = "https://127.0.0.1:2379", "http://127.0.0.1:12379"
PEER = "http://127.0.0.1:2380"
MEMBER = (
    f"--name m --data-dir m.data --listen-client-urls {SECURE},{PLAIN} --bcrypt-cost 4 "
    f"--advertise-client-urls {SECURE} --listen-peer-urls {PEER} "
    f"--initial-advertise-peer-urls {PEER} --initial-cluster m={PEER} "
    "--cert-file tls/server.pem --key-file tls/server.key"
)
ACCOUNTS = (
    "user add root:pw",
    "role add root",
    "user grant-role root root",
    *(
        words
        for name, prefix in (("web", "/config/web/"), ("hello", "/services/hello/"))
        for words in (
            f"user add {name}:pw",
            f"role add {name}",
            f"user grant-role {name} {name}",
            f"role grant-permission {name} readwrite {prefix} --prefix",
        )
    ),
    "role grant-permission web readwrite /secrets/web/ --prefix",
    "auth enable",
)


def log_in(reader, user):
    variables = {
        "ETCDCTL_ENDPOINTS": reader.remap_ports(SECURE),
        "KVCTL_CACERT": "tls/ca.pem",
        "KVCTL_USER": f"{user}:pw",
    }
    reader.environment |= variables
    reader.type(Line(f"export {name}={value}") for name, value in variables.items())


@pytest.mark.parametrize("server", ["kvd", "etcd"])
def test_tutorials_work_with_tls_and_a_user_of_one_prefix(reader, newer_etcd, server):
    require(not missing_tools("curl", "nginx"), "curl and nginx")
    make_certificates([str(reader.directory / "tls")])
    reader.start(f"{newer_etcd / 'etcd' if server == 'etcd' else 'kvd'} {MEMBER}")
    reader.wait_ready()
    reader.type([Line(f"export ETCDCTL_ENDPOINTS={PLAIN}")])
    reader.type(Line(f"kvctl {words}", "...\n") for words in ACCOUNTS)

    log_in(reader, "web")
    # The last chapter needs kvd's history.
    for chapter in CHAPTERS if server == "kvd" else CHAPTERS[:-1]:
        reader.follow(steps(CONFIGURATION, chapter))

    log_in(reader, "hello")
    reader.follow(steps(DISCOVERY, "Register any program"))
    reader.follow(steps(DISCOVERY, "Keep nginx's upstream current"))
