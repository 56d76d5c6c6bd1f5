"""Tests that use kvd's fixtures with each client: ``pytest test_with_fixtures.py``."""

import asyncio

import pytest

from kvd.client import aio, sync
from kvd.client.recipes import Lock

pytest_plugins = ["kvd.testing.fixtures"]  # usually in conftest.py


def test_blocking_client(kvd_server):
    with (
        sync.Client([kvd_server.url]) as client,
        client.lock("report"),
        pytest.raises(TimeoutError),
    ):
        client.lock("report", timeout=0)


def test_asyncio_client(kvd_server):
    async def main():
        async with aio.Client([kvd_server.url]) as client, client.lock("report"):
            with pytest.raises(TimeoutError):
                await client.lock("report", timeout=0)

    asyncio.run(main())


def test_twisted_client(kvd_member):
    async def main():
        client = kvd_member.v3_client()
        async with Lock(client, "report"):
            assert await Lock(client, "report").try_acquire() is None

    kvd_member.result_of(main())
