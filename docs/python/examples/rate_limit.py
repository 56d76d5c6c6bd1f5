"""
A web application that limits each visitor's request rate across all of its instances.

Every instance embeds a member of the same kvd cluster.

    python rate_limit.py --name one --web 8081 --data one.kvd \\
        --client http://127.0.0.1:12379 \\
        --cluster one=http://127.0.0.1:12380,two=http://127.0.0.1:22380,...

Each visitor has ``--limit`` slots, and each request occupies one for ``--seconds``.
A slot is a key with a TTL, which can be created only if it does not exist. The limit
therefore holds no matter which instances serve the requests.
"""

import argparse
import math
import sys

from twisted.application.service import MultiService
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.logger import Logger, globalLogBeginner, textFileLogObserver
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from kvd.api import Config, Embedded, KvdService, use_monotonic_clock
from kvd.client import ClientError
from kvd.client.v2 import KeyExists, KeyNotFound
from kvd.embedding import local_client


class Limit:
    """
    A rate limit for each visitor.

    :param client: an in-process client.
    """

    def __init__(self, client, *, times, seconds):
        self._client = client
        self._times = times
        self._seconds = seconds

    async def wait_seconds(self, who):
        """
        Take a slot and return 0, or return the seconds until a slot becomes free.

        :raises ClientError: the request failed. A slot may have been taken anyway.
        """
        taken = await self._taken(who)
        for slot in range(self._times):
            if str(slot) in taken:
                continue
            try:
                await self._client.create(f"/limit/{who}/{slot}", "", ttl=self._seconds)
            except KeyExists:  # another instance was faster
                continue
            return 0
        return min(filter(None, taken.values()), default=self._seconds)

    async def _taken(self, who):
        """Return the remaining TTL of each occupied slot, from a local read."""
        try:
            found = await self._client.get(f"/limit/{who}", quorum=False)
        except KeyNotFound:
            return {}
        return {node.name: node.ttl for node in found.node.nodes}


class Application(Resource):
    """Greets visitors who are within their rate limit."""

    isLeaf = True
    _log = Logger()

    def __init__(self, limit):
        super().__init__()
        self._limit = limit

    def render_GET(self, request):
        response = Deferred.fromCoroutine(self._respond(request))
        response.addErrback(lambda failure: self._log.failure("responding", failure))
        request.notifyFinish().addErrback(lambda _: response.cancel())
        return NOT_DONE_YET

    async def _respond(self, request):
        try:
            seconds = await self._limit.wait_seconds(request.getClientAddress().host)
        except ClientError as problem:
            request.setResponseCode(503)
            text = f"try again: {problem}\n"
        else:
            request.setResponseCode(429 if seconds else 200)
            if seconds:
                request.setHeader("Retry-After", str(math.ceil(seconds)))
            text = f"not for {seconds} s\n" if seconds else "hello\n"
        request.write(text.encode())
        request.finish()


def member_of(options):
    """Create this instance's member of the cluster."""
    cluster = dict(pair.split("=", 1) for pair in options.cluster.split(","))
    own = (cluster[options.name],)
    return KvdService(
        reactor=reactor,
        config=Config(
            name=options.name,
            data_dir=options.data,
            listen_peer_urls=own,
            initial_advertise_peer_urls=own,
            listen_client_urls=(options.client,),
            advertise_client_urls=(options.client,),
            initial_cluster=tuple((name, (url,)) for name, url in cluster.items()),
        ),
        # If the member fails, shut down and exit with its status.
        process=Embedded(on_exit=sys.exit),
    )


def main():
    parser = argparse.ArgumentParser(description=str(__doc__).splitlines()[1])
    parser.add_argument("--name", required=True)
    parser.add_argument("--cluster", required=True)
    parser.add_argument("--client", required=True)
    parser.add_argument("--data", required=True)
    parser.add_argument("--web", type=int, required=True)
    parser.add_argument("--limit", type=int, default=10)
    parser.add_argument("--seconds", type=int, default=60)
    options = parser.parse_args()

    with open(f"{options.name}.log", "w") as log:
        globalLogBeginner.beginLoggingTo([textFileLogObserver(log)])  # pyright: ignore
        use_monotonic_clock(reactor)
        program = MultiService()
        member = member_of(options)
        member.setServiceParent(program)
        limit = Limit(
            local_client(member), times=options.limit, seconds=options.seconds
        )
        site = Site(Application(limit))
        # Requests wait until the member is ready.
        reactor.listenTCP(options.web, site, interface="127.0.0.1")  # pyright: ignore
        reactor.callWhenRunning(program.startService)
        reactor.addSystemEventTrigger("before", "shutdown", program.stopService)  # pyright: ignore
        reactor.run()  # pyright: ignore


if __name__ == "__main__":
    main()
