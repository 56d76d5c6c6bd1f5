"""
A FastAPI service with registration, leader election, live configuration and a lock.

Start any number of instances, each with its own port::

    export ENDPOINTS=http://127.0.0.1:2379
    ADDRESS=127.0.0.1:8001 uvicorn fastapi_service:app --port 8001
"""

import asyncio
import json
import logging
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request

from kvd.client import ClientError, LockLost, NoResponse
from kvd.client.aio import Client

ADDRESS = os.environ["ADDRESS"]
ENDPOINTS = os.environ["ENDPOINTS"].split(",")
log = logging.getLogger(__name__)


async def lead(client, election, config):
    """Do periodic work on one instance at a time."""
    while True:
        try:
            # Losing the leadership cancels the block, which raises LockLost.
            async with election.campaign(ADDRESS):
                while True:
                    await client.put("/greeter/swept-by", ADDRESS)
                    await asyncio.sleep(config["sweep-seconds"])
        except ClientError as problem:
            log.warning("campaigning again: %s", problem)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(_app):
    # A closed client cannot be reopened, so each start creates a new one.
    client = Client(ENDPOINTS)
    election = client.election("/greeter/leader", ttl=10)
    registry = client.registry("/services", ttl=10)
    defaults = {"greeting": "hello", "sweep-seconds": 5}
    async with (
        client,
        client.config("/greeter/config", json.loads, defaults=defaults) as config,
        registry.instances("greeter") as instances,
        registry.register("greeter", ADDRESS, f"http://{ADDRESS}"),
    ):
        leading = asyncio.create_task(lead(client, election, config))
        yield {
            "kvd": client,
            "election": election,
            "config": config,
            "instances": instances,
        }
        leading.cancel()
        await asyncio.wait([leading])


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def status(request: Request):
    leader = await request.state.election.leader(timeout=5)
    return {
        "greeting": request.state.config["greeting"],
        "instances": [instance.id for instance in request.state.instances.now],
        "leader": leader and leader.name,
    }


@app.post("/report")
async def report(request: Request):
    try:
        async with request.state.kvd.lock("/greeter/report", timeout=30) as held:
            return {"token": held.token}
    except (TimeoutError, NoResponse, LockLost) as problem:
        raise HTTPException(503, str(problem)) from None
