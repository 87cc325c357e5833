"""Prints nftables tables much as `nft list ruleset` does, without `nft` and without a kernel.

Tables that behave differently get different texts. An attribute or a field that this module does not know is printed
raw, in square brackets, and so is an unknown expression. The numeric constants come from linux/netfilter/nf_tables.h.
"""

import hashlib
import sys
from ipaddress import ip_address
from typing import NamedTuple

from msgspec.structs import fields

from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.elements import keys_of, packed

RULES_MAX = 40
"""A longer chain of a table in `FOLDED` is cut to its first rules, a count and a digest."""
RULES_SHOWN = 4
FOLDED = (f"{nft.PREFIX}fallback",)


class Value(NamedTuple):
    """What a register holds. `kind` says how to print the constants that are compared with it."""

    text: str
    kind: str = "hex"
    size: int = 4
    constant: bytes | None = None


_META = {
    0: Value("meta length", "host"),
    1: Value("meta protocol", "ethertype", 2),
    3: Value("meta mark", "mark"),
    4: Value("iif", "host"),
    6: Value("iifname", "name", 16),
    7: Value("oifname", "name", 16),
    9: Value("meta oiftype", "link", 2),
    10: Value("meta skuid", "host"),
    15: Value("meta nfproto", "family", 1),
    16: Value("meta l4proto", "protocol", 1),
    19: Value("meta pkttype", "pkttype", 1),
    26: Value("meta iifkind", "name", 16),
    27: Value("meta oifkind", "name", 16),
    30: Value("meta time", "host", 8),
}
_CT = {
    0: Value("state", "state"),
    1: Value("direction", "direction", 1),
    2: Value("status", "status"),
    3: Value("mark", "mark"),
    11: Value("proto-src", "number", 2),
    12: Value("proto-dst", "number", 2),
    17: Value("zone", "host", 2),
    19: Value("ip saddr", "address"),
    20: Value("ip daddr", "address"),
    21: Value("ip6 saddr", "address6", 16),
    22: Value("ip6 daddr", "address6", 16),
}
_RT = {1: Value("rt ip nexthop", "address"), 2: Value("rt ip6 nexthop", "address6", 16), 3: Value("rt mtu", "host", 2)}
_SOCKET = {0: Value("socket transparent", "host", 1)}
_PORTS = {(0, 2): ("sport", "number"), (2, 2): ("dport", "number")}
_HEADERS = {
    "ether": {(0, 6): ("daddr", "ether"), (6, 6): ("saddr", "ether")},
    "ip": {
        (2, 2): ("length", "number"),
        (4, 2): ("id", "number"),
        (6, 2): ("frag-off", "hex"),
        (8, 1): ("ttl", "number"),
        (9, 1): ("protocol", "protocol"),
        (12, 4): ("saddr", "address"),
        (16, 4): ("daddr", "address"),
    },
    "ip6": {(7, 1): ("hoplimit", "number"), (8, 16): ("saddr", "address6"), (24, 16): ("daddr", "address6")},
    "icmp": {(0, 1): ("type", "number")},
    "icmpv6": {(0, 1): ("type", "number")},
    "tcp": {**_PORTS, (13, 1): ("flags", "hex")},
    "udp": {**_PORTS, (4, 2): ("length", "number")},
    "th": _PORTS,
}
"""The name and the kind of each header field, by offset and size."""
_NAMES = {
    "ethertype": {0x0800: "ip", 0x0806: "arp", 0x86DD: "ip6"},
    "family": {2: "ipv4", 10: "ipv6"},
    "protocol": {1: "icmp", 2: "igmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp"},
    "pkttype": {0: "host", 1: "broadcast", 2: "multicast"},
    "direction": {0: "original", 1: "reply"},
    "link": {1: "ether"},
    "type": {2: "local", 7: "unreachable"},
    "presence": {0: "missing"},
}
_BITS = {
    "state": {1: "invalid", 2: "established", 4: "related", 8: "new", 64: "untracked"},
    "status": {0x10: "snat", 0x20: "dnat"},
}
_IN_HOST_ORDER = "host", "mark", "link", "type", "state", "status"
_FIB_FLAGS = {1: "saddr", 2: "daddr", 4: "mark", 8: "iif", 16: "oif", 32: "present"}
_OPERATORS = "", "!= ", "< ", "<= ", "> ", ">= "
_VERDICTS = {0: "drop", 1: "accept", -3: "jump", -4: "goto", -5: "return"}
_TYPES = {
    nft.IPV4_ADDR: Value("ipv4_addr", "address"),
    nft.IPV6_ADDR: Value("ipv6_addr", "address6"),
    nft.ADDRESS_AND_PORT_TYPES[4]: Value("ipv4_addr . inet_service", "address and port"),
    nft.ADDRESS_AND_PORT_TYPES[6]: Value("ipv6_addr . inet_service", "address and port"),
    nft.INET_PROTO: Value("inet_proto", "protocol"),
    nft.INET_SERVICE: Value("inet_service", "number"),
    nft.IFNAME: Value("ifname", "name"),
    nft.MARK: Value("mark", "mark"),
    nft.VERDICT: Value("verdict"),
    nft.COUNTER_NAME: Value("counter"),
}


def ruleset_text(tables, *, interfaces):
    """Return the tables in the order of their names. `interfaces` has the name of each interface index."""
    return "".join(
        f"{line}\n" for table in sorted(tables, key=lambda table: table.name) for line in _table(table, interfaces)
    )


def rule_text(rule, *, family, interfaces):
    return _Rule(family, interfaces).text([expression for part in rule for expression in part])


def _table(table, interfaces):
    # The epochs decide only how a table is updated.
    rest = _other_fields(
        table, "name", "family", "chains", "maps", "sets", "groups", "epoch", "marks_epoch", "counters"
    )
    yield f"table {table.family} {table.name} {{{rest}"
    yield from (f"\tcounter {name} {{ }}" for name in sorted(table.counters))
    yield from [""] if table.counters else []
    blocks = [
        *(_set(named, table) for named in table.sets),
        *map(_map, table.maps),
        *(_chain(chain, table, interfaces) for chain in table.chains),
    ]
    for number, (head, *lines) in enumerate(blocks):
        yield from [""] if number else []
        yield from (f"\t{head} {{", *(f"\t\t{line}" for line in lines), "\t}")
    yield "}"


def _chain(chain, table, interfaces):
    rest = _other_fields(chain, "name", "rules", *("hook", "priority", "type", "device") * bool(chain.hook))
    yield f"chain {chain.name}{rest}"
    if chain.hook:
        device = f' device "{chain.device}"' if chain.device else ""
        yield f"type {chain.type} hook {chain.hook}{device} priority {chain.priority}; policy accept;"
    rules = [rule_text(rule, family=table.family, interfaces=interfaces) for rule in chain.rules]
    if table.name in FOLDED and len(rules) > RULES_MAX:
        digest = hashlib.sha256("\n".join(rules).encode()).hexdigest()[:16]
        rules[RULES_SHOWN:] = [f"# and {len(rules) - RULES_SHOWN} more rules, sha256 {digest}"]
    yield from rules


def _set(named, table):
    yield f"set {named.name}{_other_fields(named, 'name', 'key', 'number', 'prefix', 'comment')}"
    yield f"type {' . '.join(_TYPES[kind].text for kind in named.key)}"
    if named.comment:
        yield f'comment "{named.comment}"'
    keys = packed(keys_of(table.groups, [named.number])[named.number], has_port=len(named.key) > 1)
    yield from _elements(_key(_split(named.prefix + key, named.key), named.key) for key in keys)


def _split(key, kinds):
    for kind in kinds:
        yield key[: kind.size]
        key = key[kind.size + -kind.size % 4 :]


def _map(named):
    rest = _other_fields(named, "name", "key", "value", "elements", "has_counters", "timeout_s", "capacity")
    yield f"{'map' if named.value else 'set'} {named.name}{rest}"
    value_type = f" : {_TYPES[named.value].text}" if named.value else ""
    yield f"type {' . '.join(_TYPES[kind].text for kind in named.key)}{value_type}"
    if named.timeout_s is not None:
        yield from ("flags dynamic,timeout", f"timeout {named.timeout_s}s")
    if named.capacity:
        yield f"size {named.capacity}"
    if named.has_counters:
        yield "counter"
    yield from _elements(
        _key(key, named.key) + ("" if value is None else f" : {_element(value, named.value)}")
        for key, value in named.elements.items()
    )


def _elements(texts):
    if texts := sorted(texts):
        yield from ("elements = { " + ",\n             ".join(texts) + " }").splitlines()


def _key(values, kinds):
    return " . ".join(_element(value, kind) for value, kind in zip(values, kinds, strict=True))


def _element(value, kind):
    if isinstance(value, str):
        return f'"{value}"'
    if isinstance(value, tuple):
        return rule_text([value], family="inet", interfaces={})
    content = value.to_bytes(kind.size, kind.order) if isinstance(value, int) else getattr(value, "packed", value)
    return _constant(content, _TYPES[kind].kind)


def _other_fields(struct, *known):
    values = ((field, getattr(struct, field.name)) for field in fields(struct) if field.name not in known)
    return _raw({field.name: value for field, value in values if value != field.default})


def _raw(attributes):
    return "".join(f" [{name}={value!r}]" for name, value in sorted(attributes.items()))


def _constant(content, kind):
    number = int.from_bytes(content, sys.byteorder if kind in _IN_HOST_ORDER else "big")
    if kind in _NAMES:
        return _NAMES[kind].get(number, str(number))
    match kind:
        case "name":
            name = content.rstrip(b"\0").decode()
            return f'"{name}"' if content.endswith(b"\0") else f'"{name}*"'
        case "address" | "address6":
            size = 4 if kind == "address" else 16
            return f"{ip_address(content.ljust(size, bytes(1)))}{f'/{8 * len(content)}' * (len(content) < size)}"
        case "address and port":
            return f"{ip_address(content[:-4])} . {int.from_bytes(content[-4:-2])}"
        case "ether":
            return content.hex(":")
        case "mark":
            return f"{number:#010x}"
        case "host" | "number" | "state" | "status":
            return str(number)
    return f"0x{content.hex()}"


def _flags(number, names):
    return [names.get(bit, hex(bit)) for bit in (1 << shift for shift in range(32)) if number & bit]


def _data(attribute):
    ((_, content),) = attribute["attrs"]
    return content


class _Rule:
    """Has a method for each expression, which removes the attributes that it has printed."""

    def __init__(self, family, interfaces):
        self.interfaces, self.words, self.registers, self.unread = interfaces, [], {}, set()
        self.network_key = "meta nfproto" if family == "inet" else "meta protocol"
        self.headers = ["ether", None, "th"]
        """The protocol at each of the three bases, as far as the rule has tested it."""
        self.tests = {}
        """The words that have tested the protocol at each base."""
        self.mask = None
        """The value that was masked last, its mask, and the result."""

    def text(self, expressions):
        for expression in expressions:
            attributes = dict(expression.attributes)
            if method := getattr(self, f"_{expression.name}", None):
                method(attributes)
            else:
                self.words.append(f"[{expression.name}]")
            self.words += [_raw(attributes).strip()] if attributes else []
        return " ".join((*self.words, *(f"[unused {self.registers[number].text}]" for number in sorted(self.unread))))

    def load(self, attributes, value):
        if (register := attributes.pop("DREG")) in self.unread:
            self.words.append(f"[unused {self.registers[register].text}]")
        self.registers[register] = value
        self.unread.add(register)

    def read(self, register, kind="hex"):
        self.unread.discard(register)
        value = self.registers[register]
        return value if value.constant is None else value._replace(text=_constant(value.constant, kind))

    def read_key(self, register):
        """Return the concatenation of the values that begin at this register."""
        values = [self.read(register)]
        while (register := register + -(-values[-1].size // 4)) in self.unread:
            values.append(self.read(register))
        return " . ".join(value.text for value in values)

    def access(self, attributes, value):
        if "DREG" in attributes:
            self.load(attributes, value)
        else:
            self.words.append(f"{value.text} set {self.read(attributes.pop('SREG'), value.kind).text}")

    def keyed(self, attributes, name, values):
        key = attributes.pop("KEY")
        return values.get(key, Value(f"[{name} KEY={key}]"))

    def _meta(self, attributes):
        self.access(attributes, self.keyed(attributes, "meta", _META))

    def _rt(self, attributes):
        self.access(attributes, self.keyed(attributes, "rt", _RT))

    def _socket(self, attributes):
        self.access(attributes, self.keyed(attributes, "socket", _SOCKET))

    def _ct(self, attributes):
        value = self.keyed(attributes, "ct", _CT)
        direction = {None: "", 0: "original ", 1: "reply "}[attributes.pop("DIRECTION", None)]
        self.access(attributes, value._replace(text=f"ct {direction}{value.text}"))

    def _payload(self, attributes):
        base, offset, size = map(attributes.pop, ("BASE", "OFFSET", "LEN"))
        value, header = Value(f"@{('ll', 'nh', 'th')[base]},{8 * offset},{8 * size}", size=size), self.headers[base]
        if field := _HEADERS.get(header, {}).get((offset, size)):
            value = Value(f"{header} {field[0]}", field[1], size)
            # As in `nft`, the field's name stands for a test of its protocol just before it.
            if self.words and self.words[-1] == self.tests.get(base):
                self.words.pop()
        self.access(attributes, value)
        # `nft` does not list which checksums a write updates.
        if attributes.get("CSUM_TYPE") == 1:
            del attributes["CSUM_TYPE"]
            self.words.append(f"[csum at {attributes.pop('CSUM_OFFSET')}]")
        if attributes.get("CSUM_FLAGS") == ["NFT_PAYLOAD_L4CSUM_PSEUDOHDR"]:
            del attributes["CSUM_FLAGS"]
            self.words.append("[csum l4]")

    def _exthdr(self, attributes):
        place = ",".join(str(attributes.pop(name, 0)) for name in ("OP", "TYPE", "OFFSET", "LEN"))
        names = {"1,2,2,2": "tcp option maxseg size", "0,44,2,2": "frag frag-off", "0,44,4,4": "frag id"}
        value = Value(names.get(place, f"exthdr {place}"))
        if place == "0,44,0,1" and attributes.get("FLAGS") == ["NFT_EXTHDR_F_PRESENT"]:
            del attributes["FLAGS"]
            value = Value("exthdr frag", "presence")
        self.access(attributes, value)

    def _fib(self, attributes):
        result, flags = attributes.pop("RESULT"), _flags(attributes.pop("FLAGS"), _FIB_FLAGS)
        kind = "presence" if "present" in flags else {1: "host", 3: "type"}[result]
        selectors = " . ".join(flag for flag in flags if flag != "present")
        self.load(attributes, Value(f"fib {selectors} {({1: 'oif', 3: 'type'})[result]}", kind))

    def _immediate(self, attributes):
        content = _data(attributes.pop("DATA"))
        if isinstance(content, bytes):
            self.load(attributes, Value(f"0x{content.hex()}", size=len(content), constant=content))
        else:
            assert attributes.pop("DREG") == 0
            code, *chain = (value for _, value in content["attrs"])
            self.words.append(" ".join((_VERDICTS[code], *chain)))

    def _byteorder(self, attributes):
        value, operation = self.read(attributes.pop("SREG")), ("ntoh", "hton")[attributes.pop("OP")]
        assert attributes.pop("LEN") == attributes.pop("SIZE") == value.size
        self.load(attributes, Value(f"{operation}({value.text})", "number", value.size))

    def _bitwise(self, attributes):
        value, mask, xor = self.read(attributes.pop("SREG")), *map(_data, map(attributes.pop, ("MASK", "XOR")))
        assert attributes.pop("LEN") == len(mask) == len(xor)
        text = f"{value.text} & {_constant(mask, value.kind)}" + f" ^ {_constant(xor, value.kind)}" * any(xor)
        self.load(attributes, result := value._replace(text=text))
        self.mask = None if any(xor) else (value, mask, result)

    def _cmp(self, attributes):
        value, content = self.read(attributes.pop("SREG")), _data(attributes.pop("DATA"))
        operator = _OPERATORS[attributes.pop("OP")]
        constant = _constant(content, value.kind)
        if operator == "<= " and self.words and self.words[-1].startswith(f"{value.text} >= "):
            self.words[-1] = f"{self.words[-1].replace(' >= ', ' ')}-{constant}"
            return
        self.words.append(self.masked(value, operator, content) or f"{value.text} {operator}{constant}")
        if not operator and value.text in (self.network_key, "meta l4proto"):
            base = 1 if value.text == self.network_key else 2
            header = {"ipv4": "ip", "ipv6": "ip6"}.get(constant, constant)
            if header in _HEADERS:
                self.headers[base], self.tests[base] = header, self.words[-1]

    def masked(self, value, operator, content):
        """Return the short form for a comparison with a network or for a test of flags, if this is one."""
        if self.mask is None or self.mask[2] is not value:
            return None
        value, mask, _ = self.mask
        bits = f"{int.from_bytes(mask):0{8 * len(mask)}b}"
        if value.kind.startswith("address") and "01" not in bits and len(mask) == len(content) == value.size:
            return f"{value.text} {operator}{ip_address(content)}/{bits.count('1')}"
        if value.kind in _BITS and not any(content) and operator in ("", "!= "):
            flags = ",".join(_flags(int.from_bytes(mask, sys.byteorder), _BITS[value.kind]))
            return f"{value.text} {'' if operator else '! '}{flags}"
        return None

    def _lookup(self, attributes):
        key, name = self.read_key(attributes.pop("SREG")), attributes.pop("SET")
        if "DREG" not in attributes:
            self.words.append(f"{key} {_OPERATORS[attributes.pop('FLAGS', 0)]}@{name}")
        elif attributes["DREG"]:
            self.load(attributes, Value(f"{key} map @{name}"))
        else:
            del attributes["DREG"]
            self.words.append(f"{key} vmap @{name}")

    def _dynset(self, attributes):
        key, operation = self.read_key(attributes.pop("SREG_KEY")), ("add", "update")[attributes.pop("OP")]
        if "EXPR" in attributes:
            key += f" {_Rule('inet', {}).text([attributes.pop('EXPR')])}"
        self.words.append(f"{operation} @{attributes.pop('SET_NAME')} {{ {key} }}")

    def _limit(self, attributes):
        over, rate, burst = ("", "over ")[attributes.pop("FLAGS")], attributes.pop("RATE"), attributes.pop("BURST")
        assert (attributes.pop("UNIT"), attributes.pop("TYPE")) == (1, 0)
        self.words.append(f"limit rate {over}{rate}/second burst {burst} packets")

    def _log(self, attributes):
        self.words.append("log")
        if "PREFIX" in attributes:
            self.words.append(f'prefix "{attributes.pop("PREFIX")}"')
        self.words.append(f"group {int.from_bytes(attributes.pop('GROUP'))} snaplen {attributes.pop('SNAPLEN')}")
        if "QTHRESHOLD" in attributes:
            self.words.append(f"queue-threshold {int.from_bytes(attributes.pop('QTHRESHOLD'))}")

    def _nat(self, attributes):
        family, kind = {2: ("ip", "address"), 10: ("ip6", "address6")}[attributes.pop("FAMILY")]
        address = self.read(register := attributes.pop("REG_ADDR_MIN"), kind).text
        # A map's value has the port after the address.
        if attributes.get("REG_PROTO_MIN") == register + (1 if family == "ip" else 4):
            del attributes["REG_PROTO_MIN"]
        self.words.append(f"{('snat', 'dnat')[attributes.pop('TYPE')]} {family} to {address}")

    def _masq(self, attributes):
        flags = attributes.pop("FLAGS", ())
        self.words += "masquerade", *(flag.replace("NF_NAT_RANGE_PROTO_RANDOM_FULLY", "fully-random") for flag in flags)

    def _reject(self, attributes):
        how = attributes.pop("TYPE"), attributes.pop("ICMP_CODE")
        self.words.append(f"reject with {({(1, 0): 'tcp reset', (2, 3): 'icmpx admin-prohibited'}).get(how, how)}")

    def _queue(self, attributes):
        flags = (f"flags {flag.replace('NFT_QUEUE_FLAG_BYPASS', 'bypass')}" for flag in attributes.pop("FLAGS", ()))
        assert attributes.pop("TOTAL") == 1
        self.words += "queue", *flags, f"to {attributes.pop('NUM')}"

    def _dup(self, attributes, name="dup"):
        index = int(self.read(attributes.pop("SREG_DEV"), "host").text)
        self.words.append(f'{name} to "{self.interfaces[index]}"')

    def _fwd(self, attributes):
        self._dup(attributes, "fwd")

    def _comment(self, attributes):
        self.words.append(f'comment "{attributes.pop("TEXT")}"')

    def _counter(self, _):
        self.words.append("counter")

    def _objref(self, attributes):
        if "SET_NAME" in attributes:
            key = self.read_key(attributes.pop("SET_SREG"))
            self.words.append(f"counter name {key} map @{attributes.pop('SET_NAME')}")
        else:
            assert attributes.pop("IMM_TYPE") == 1
            self.words.append(f'counter name "{attributes.pop("IMM_NAME")}"')

    def _notrack(self, _):
        self.words.append("notrack")
