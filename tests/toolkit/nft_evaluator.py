"""Passes a packet through our nftables tables without a kernel, by interpreting their expressions.

The test says what routing and conntrack make of the packet. Packets are never fragments, no socket listens, a
destination is by default a neighbour on Ethernet, and dynamic sets start empty. The numeric constants come from
linux/netfilter/nf_tables.h.
"""

import operator
import time
from dataclasses import dataclass, field
from ipaddress import ip_address

from weavemesh.linux.nftables.elements import keys_of, packed
from weavemesh.linux.nftables.expressions import number

_PROTOCOLS = {"icmp": 1, "igmp": 2, "tcp": 6, "udp": 17, "icmpv6": 58, "sctp": 132}
_STATES = {"invalid": 1, "related": 4, "untracked": 64, "established": 2, "reply": 2}
_COMPARISONS = operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge
_ETHERNET = 1
_NO_LINK_LAYER = 0xFFFE
_KINDS = {"bridge": ("br", "docker", "podman", "virbr", "cni"), "tun": ("tun",), "veth": ("veth", "wmv")}
"""The beginnings of the names of each link type. Other interfaces have none."""
_VERDICTS = {0: "drop", 1: "accept", -3: "jump", -4: "goto", -5: "return"}


@dataclass
class Packet:
    """The interface "-" is the host itself. `port` is the destination port, or the ICMP type."""

    iif: str
    source: str
    oif: str
    destination: str
    protocol: str = "tcp"
    port: int = 80
    sport: int = 40000
    flags: tuple[str, ...] = ()
    """A conntrack state other than `new`; `forged` fails the reverse path check, and `flood` exceeds rate limits.
    `syn` and `ack` are TCP's flags, and `point-to-point` says that the outgoing interface is not Ethernet. `snat` says
    that another program translates the connection's source, and `unrouted` that the destination has no route.
    """
    via: str | None = None
    """The router to which the packet is sent."""
    target: str | None = None
    """The destination before destination NAT."""
    client: str | None = None
    """The client of the connection to which an ICMP error refers."""
    ttl: int = 64
    payload: bytes = b""
    ethernet: bytes = bytes(12)
    marks: dict = field(default_factory=lambda: {"meta": bytes(4), "ct": bytes(4)})
    copies: list = field(default_factory=list)
    """The packed interface index and the MAC addresses of each copy that `dup` has made."""
    counted: list = field(default_factory=list)
    """The named counters that have counted it."""
    effects: list = field(default_factory=list)
    """Has `clamp`, `log` or `rewrite` for each such statement that it has met."""


def position(chain):
    """Return what orders a base chain or a stage on its hook. All `nat` chains run inside the kernel's NAT hook."""
    nat_hook = -100 if chain.hook in ("prerouting", "output") else 100
    return (nat_hook, chain.priority) if chain.type == "nat" else (chain.priority, 0)


def verdict(packet, *tables):
    """Return `accept`, `drop`, `reject`, `masquerade`, or `nat:ADDRESS`."""
    hooks = ["output"] if packet.iif == "-" else ["ingress", "prerouting", "input" if packet.oif == "-" else "forward"]
    hooks += [] if packet.oif == "-" else ["postrouting"]
    chains = [(chain, table) for table in tables if table for chain in table.chains if chain.hook in hooks]
    result, machine = "accept", _Machine(packet)
    for chain, table in sorted(chains, key=lambda pair: (hooks.index(pair[0].hook), position(pair[0]))):
        if chain.hook == "postrouting" and packet.iif == packet.oif and packet.iif.startswith(_KINDS["bridge"]):
            # A bridged frame has no input interface here.
            machine.keys["meta"] |= {4: number(0), 6: bytes(16), 26: None}
        if chain.device in (None, packet.iif) and (chain.type != "nat" or _STATES.keys().isdisjoint(packet.flags)):
            if (outcome := machine.run(table, chain.name)) in ("drop", "reject"):
                return outcome
            result = result if outcome in ("accept", "return") else outcome
    return result


def payload_after(packet, table, chain):
    """Return the packet's payload as this chain leaves it."""
    machine = _Machine(packet)
    machine.run(table, chain)
    return bytes(machine.headers[2][8:])


def assert_verdicts(rows, *tables, addresses):
    """Check lines of the form `VERDICT IIF SOURCE > OIF DESTINATION [PROTOCOL/PORT] [FLAG] [FIELD=VALUE]`.

    `addresses` maps names to pairs of an IPv4 and an IPv6 address. A line whose ends are names is checked with both.
    """
    for row in rows.strip().splitlines():
        expected, iif, source, _, oif, destination, *words = row.split()
        literal = {source, destination} - addresses.keys()
        for is_ipv6 in {":" in end for end in literal} or (False, True):
            named = {name: str(pair[is_ipv6]) for name, pair in addresses.items()}
            packet = Packet(iif, named.get(source, source), oif, named.get(destination, destination), flags=words)
            for protocol, port in (word.split("/") for word in words if "/" in word):
                packet.protocol, packet.port = protocol, int(port)
            for name, value in (word.split("=") for word in words if "=" in word):
                setattr(packet, name, int(value) if value.isdigit() else named.get(value, value))
            actual, wanted = verdict(packet, *tables), ":".join(named.get(part, part) for part in expected.split(":"))
            assert actual == wanted, f"{actual} from {packet.source} instead of: {row.strip()}"


class _Machine:
    """Has a method for each expression. It returns False to end the rule, a verdict, or None to continue."""

    def __init__(self, packet):
        self.packet, self.registers = packet, bytearray(128)
        source, destination = ip_address(packet.source).packed, ip_address(packet.destination).packed
        is_ipv6, is_reply = len(source) == 16, "reply" in packet.flags
        ttl, sport, port = bytes([packet.ttl]), packet.sport.to_bytes(2), packet.port.to_bytes(2)
        network = (bytes(7) + ttl if is_ipv6 else bytes(8) + ttl + bytes(3)) + source + destination
        transport = (port[1:] if "icmp" in packet.protocol else sport + port).ljust(8, b"\0") + packet.payload
        if tcp_flags := 0x02 * ("syn" in packet.flags) | 0x10 * ("ack" in packet.flags):
            transport = transport.ljust(13, b"\0") + bytes([tcp_flags])
        self.headers = [bytearray(header) for header in (packet.ethernet, network, transport)]
        meta = {0: bytes(4), 1: b"\x86\xdd" if is_ipv6 else b"\x08\0", 15: b"\x0a" if is_ipv6 else b"\2"}
        meta |= {key: name.encode().ljust(16, b"\0") for key, name in ((6, packet.iif), (7, packet.oif))}
        meta |= {16: bytes([_PROTOCOLS[packet.protocol]]), 19: bytes([2 * ip_address(destination).is_multicast])}
        meta |= {key: _kind(name) for key, name in ((26, packet.iif), (27, packet.oif))}
        # In network byte order, because `byteorder` does nothing here.
        meta[30] = int(time.time() * 10**9).to_bytes(8)
        meta[4] = number(0 if packet.iif == "-" else 1)
        meta[9] = number(_NO_LINK_LAYER if "point-to-point" in packet.flags else _ETHERNET)[:2]
        meta |= {10: bytes(4)} if packet.iif == "-" else {}
        ct = {0: number(next((bit for name, bit in _STATES.items() if name in packet.flags), 8))}
        if not {"invalid", "untracked"} & {*packet.flags}:
            client, server, port = (destination, source, sport) if is_reply else (source, destination, port)
            saddr = 21 if is_ipv6 else 19
            status = 0x20 * bool(packet.target) | 0x10 * ("snat" in packet.flags)
            ct |= {1: bytes([is_reply]), 2: number(status), (11, 1): port, (12, 0): port}
            ct |= {(saddr, 0): ip_address(packet.client or client).packed, (saddr, 1): server}
            ct[saddr + 1, 0] = ip_address(packet.target or server).packed
        self.keys = {"meta": meta, "ct": ct}
        self.next_hop = ip_address(packet.via or packet.destination).packed
        self.noted = set()

    def run(self, table, name):
        self.table = table
        for rule in next(chain for chain in table.chains if chain.name == name).rules:
            results = (getattr(self, step.name)(step.attributes) for part in rule for step in part)
            outcome, *chain = next((result for result in results if result is not None), None) or [None]
            if outcome:
                final = self.run(table, *chain) if chain else outcome
                if (outcome, final) != ("jump", "return"):
                    return final
        return "return"

    def _read(self, register, size):
        return bytes(self.registers[4 * register :][:size])

    def _load(self, fields, value):
        if not value:
            return False
        start, value = 4 * fields["DREG"], _padded(value)
        self.registers[start : start + len(value)] = value
        return None

    def meta(self, fields, kind="meta"):
        key = (fields["KEY"], fields["DIRECTION"]) if "DIRECTION" in fields else fields["KEY"]
        values, key = (self.packet.marks, kind) if key == 3 else (self.keys[kind], key)
        if "SREG" in fields:
            return values.update({key: self._read(fields["SREG"], 4)})
        return self._load(fields, values.get(key))

    def ct(self, fields):
        return self.meta(fields, "ct")

    def payload(self, fields):
        header, place = self.headers[fields["BASE"]], slice(fields["OFFSET"], fields["OFFSET"] + fields["LEN"])
        if "SREG" in fields:
            self.packet.effects.append("rewrite")
            return operator.setitem(header, place, self._read(fields["SREG"], fields["LEN"]))
        return self._load(fields, header[place])

    def fib(self, fields):
        is_local, has_reverse_path = self.packet.oif == "-", "forged" not in self.packet.flags
        # The lookups are `daddr type`, `daddr oif exists`, and `saddr . iif oif exists`.
        results = {(3, 2): 2 if is_local else 1, (1, 34): not is_local, (1, 41): has_reverse_path}
        if "unrouted" in self.packet.flags and not is_local:
            results |= {(3, 2): 7 if ":" in self.packet.destination else 1, (1, 34): False}
        # And `saddr type`.
        results[3, 1] = 2 if self.packet.iif == "-" else 1
        return self._load(fields, number(results[fields["RESULT"], fields["FLAGS"]]))

    def rt(self, fields):
        return self._load(fields, self.next_hop)

    def dynset(self, fields):
        self.noted.add((fields["SET_NAME"], self._read(fields["SREG_KEY"], len(self.next_hop))))

    def socket(self, _):
        return False

    def exthdr(self, fields):
        if "SREG" in fields:
            return self.packet.effects.append("clamp")
        return self._load(fields, b"\0" if "FLAGS" in fields else None)

    def immediate(self, fields):
        if fields["DREG"]:
            return self._load(fields, _data(fields["DATA"]))
        code, *chain = (value for _, value in _data(fields["DATA"])["attrs"])
        return _VERDICTS[code], *chain

    def bitwise(self, fields):
        columns = zip(
            self._read(fields["SREG"], fields["LEN"]), _data(fields["MASK"]), _data(fields["XOR"]), strict=True
        )
        return self._load(fields, bytes(byte & mask ^ xor for byte, mask, xor in columns))

    def cmp(self, fields):
        wanted = _data(fields["DATA"])
        return _COMPARISONS[fields["OP"]](self._read(fields["SREG"], len(wanted)), wanted) and None

    def lookup(self, fields):
        (named,) = (named for named in (*self.table.maps, *self.table.sets) if named.name == fields["SET"])
        if hasattr(named, "elements"):
            elements = {b"".join(map(_padded, key, named.key)): value for key, value in named.elements.items()}
        else:
            keys = packed(keys_of(self.table.groups, [named.number])[named.number], has_port=len(named.key) > 1)
            elements = {named.prefix + key for key in keys}
        key = self._read(fields["SREG"], sum(kind.size + -kind.size % 4 for kind in named.key))
        elements = {*elements, key} if (named.name, key) in self.noted else elements
        if "DREG" not in fields or key not in elements:
            return (key in elements) != ("FLAGS" in fields) and None
        value = elements[key]
        return (
            self._load(fields, _padded(value, named.value)) if fields["DREG"] else self.immediate(value[0].attributes)
        )

    def objref(self, fields):
        name = fields.get("IMM_NAME")
        if name is None:
            (named,) = (named for named in self.table.maps if named.name == fields["SET_NAME"])
            name = named.elements.get((self._read(fields["SET_SREG"], named.key[0].size),))
            if name is None:
                return False
        assert name in self.table.counters
        return self.packet.counted.append(name)

    def limit(self, fields):
        return ("flood" in self.packet.flags) == fields["FLAGS"] and None

    def dup(self, fields):
        self.packet.copies.append((self._read(fields["SREG_DEV"], 4), bytes(self.headers[0])))

    def nat(self, fields):
        address = ip_address(self._read(fields["REG_ADDR_MIN"], 4 if fields["FAMILY"] == 2 else 16))
        keeps_source = fields["TYPE"] == 0 and address == ip_address(self.packet.source)
        return ["accept" if keeps_source else f"nat:{address}"]

    def masq(self, _):
        return ["masquerade"]

    def reject(self, _):
        return ["reject"]

    def log(self, _):
        self.packet.effects.append("log")

    byteorder = comment = counter = notrack = lambda *_: None


def _kind(name):
    return next((kind.encode().ljust(16, b"\0") for kind, starts in _KINDS.items() if name.startswith(starts)), None)


def _data(attribute):
    return attribute["attrs"][0][1]


def _padded(value, kind=None):
    content = value.to_bytes(kind.size, kind.order) if isinstance(value, int) else getattr(value, "packed", value)
    return content + bytes(-len(content) % 4)
