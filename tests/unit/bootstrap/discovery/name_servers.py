"""Name servers in memory, which the real resolver queries."""

import time

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rrset
from dns.exception import Timeout
from dns.nameserver import Do53Nameserver
from dns.rdatatype import CNAME
from twisted.internet.defer import maybeDeferred

from kvd.bootstrap.discovery.dns_client import DnsClient

UDP_BYTES_MAX = 512


class InlineWorker:
    def __init__(self, reactor):
        self.call = maybeDeferred

    def stop(self):
        pass


class Network:
    """
    Name servers that all have the same records, and the files of a client's host.

    :ivar faults: by a server's address or by a domain, how a query fails. That is an
        rcode such as ``SERVFAIL``, or ``silent``, ``down`` or ``lame``.
    :ivar queries: the server, the name, and whether TCP was used, for each query.
    """

    def __init__(self, etc, *resolv_conf):
        self.etc = etc
        (etc / "resolv.conf").write_text("\n".join(resolv_conf))
        self.records = []
        self.faults = {}
        self.queries = []

    def add(self, name, kind, *texts):
        self.records.append(dns.rrset.from_text(f"{name}.", 5, "IN", kind, *texts))

    def client(self, servers=()):
        return DnsClient(None, servers, self.etc, self._name_server, InlineWorker)

    def _name_server(self, address, port):
        def query(request, timeout, max_size, **_):
            name = request.question[0].name.to_text(omit_final_dot=True)
            self.queries.append(((address, port), name, max_size))
            domains = (it for key, it in self.faults.items() if name.endswith(key))
            fault = self.faults.get(address) or next(domains, "")
            if fault == "silent":
                time.sleep(timeout)
                raise Timeout
            if fault == "down":
                raise ConnectionRefusedError("connection refused")
            response = self._respond(request, fault)
            if not max_size and len(response.to_wire(max_size=65535)) > UDP_BYTES_MAX:
                raise dns.message.Truncated
            return response

        server = Do53Nameserver(address, port)
        server.query = query
        return server

    def _respond(self, request, fault):
        (question,) = request.question
        response = dns.message.make_response(request, fault != "lame")
        if fault:
            response.set_rcode(0 if fault == "lame" else dns.rcode.from_text(fault))
            return response
        name = question.name
        for records in self.records:
            if records.name == name and records.rdtype in {question.rdtype, CNAME}:
                response.answer.append(records)
                name = records[0].target if records.rdtype == CNAME else name
        if all(records.name != name for records in self.records):
            response.set_rcode(dns.rcode.NXDOMAIN)
        return dns.message.from_wire(response.to_wire(max_size=65535))
