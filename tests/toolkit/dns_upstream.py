"""A resolver for tests: `python dns_upstream.py ADDRESS`. It knows the few names in RECORDS."""

import socket
import sys
from contextlib import suppress

import dns.message
import dns.rcode
import dns.rrset

RECORDS = {
    "ai.": "ai. 300 IN A 192.0.2.66",
    "nas.office.lan.": "nas.office.lan. 0 IN A 172.20.0.9",
    "example.com.": "example.com. 300 IN A 192.0.2.80",
    "80.2.0.192.in-addr.arpa.": "80.2.0.192.in-addr.arpa. 300 IN PTR example.com.",
}


def main() -> None:
    """Answer over UDP until the process is ended."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((sys.argv[1], 53))
        while True:
            wire, client = server.recvfrom(4096)
            query = dns.message.from_wire(wire)
            response = dns.message.make_response(query, recursion_available=True)
            record = RECORDS.get(str(query.question[0].name))
            if record is None:
                response.set_rcode(dns.rcode.NXDOMAIN)
            else:
                name, ttl, *rest = record.split()
                response.answer.append(dns.rrset.from_text(name, int(ttl), *rest))
            # The machine may have no route to the client.
            with suppress(OSError):
                server.sendto(response.to_wire(), client)


if __name__ == "__main__":
    main()
