"""Clients behind an nginx that has only ``proxy_pass``, and so buffers responses."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvd.client.sync import Client
from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS as WAIT
from tests.support.polling import until
from tests.support.servers import (
    HOST,
    Implementation,
    free_ports,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

CONFIGURATION = """
daemon off; master_process off; pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen {address}; location / {{ proxy_pass {url}; }} }}
}}
"""


@pytest.fixture
def member(request, tmp_path):
    require(not missing_tools("nginx", "etcd"), "nginx and etcd 3.4")
    server = single_member(request.param, tmp_path / "member")
    server.options["enable-grpc-gateway"] = True
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def proxied(member, tmp_path):
    address = f"{HOST}:{free_ports(1)[0]}"
    text = CONFIGURATION.format(address=address, url=member.url)
    (tmp_path / "nginx.conf").write_text(text)
    command = ["nginx", "-e", "stderr", "-p", tmp_path, "-c", "nginx.conf"]
    with subprocess.Popen(command) as nginx:
        try:
            with Client(address) as client:
                yield client
        finally:
            nginx.kill()


@pytest.mark.parametrize(
    "member", [Implementation.KVD, Implementation.ETCD], indirect=True
)
def test_waiter_behind_nginx_does_not_block_the_lock(member, proxied):
    def has_watcher():
        return b"\netcd_debugging_mvcc_watcher_total 1\n" in member.fetch("/metrics")[2]

    with Client(member.url) as direct, ThreadPoolExecutor() as pool:
        with direct.lock("job"):
            waiter = pool.submit(lambda: proxied.lock("job", timeout=WAIT).release())
            until(has_watcher)
        direct.lock("job", timeout=WAIT).release()
        waiter.result()


@pytest.mark.parametrize("member", [Implementation.KVD], indirect=True)
def test_nginx_does_not_buffer_the_watches_of_kvd(proxied):
    with proxied.watch("key") as watch:
        assert proxied.put("key", "") == watch.next(WAIT).revision
