"""Holds a lock while this process's wall clock is set back by an hour."""

import sys
import time

from twisted.internet.defer import Deferred
from twisted.internet.task import react

from kvd.client import v3
from kvd.client.recipes import Lock


async def main(reactor, url):
    renewed = Deferred()

    def observe(_endpoint, request):
        if request.target.endswith("keepalive") and not renewed.called:
            reactor.callFromThread(renewed.callback, None)

    async with v3.Client(reactor, url, observe=observe) as client:
        held = await Lock(client, "/clock-step", ttl=6).acquire()
        reactor.seconds = lambda: time.time() - 3600
        await renewed
        print("renewed")
        await client.delete(held.key)
        await held.when_lost()
        print("lost")


react(main, sys.argv[1:])
