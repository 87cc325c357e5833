"""Plays many hosts that have working tunnels to one agent: python -m tests.toolkit.light_peers ADDRESS.

It takes the commands of `inventor.py`, and `tunnels`, which returns once the agent has used the tunnels of all hosts.
Each host has an address in UNDERLAY, for which the machine needs a `local` route. One socket answers the connectivity
checks and WireGuard handshakes of all. Inside the tunnels, the hosts answer probes, and ICMP echo requests over IPv4.
They echo all other UDP datagrams, and never start an exchange themselves.
"""

import asyncio
import hmac
import socket
import struct
import sys
from dataclasses import dataclass, field
from hashlib import blake2s
from ipaddress import IPv4Address, IPv4Network
from itertools import count

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec.structs import replace

from gossip import wire
from tests.toolkit.inventor import PORT, Inventor
from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.ip_packet import checksum
from weavemesh.base.types import Endpoint
from weavemesh.credentials.identity import wireguard_key_of
from weavemesh.mesh.connectivity.datagrams import check_packet
from weavemesh.mesh.peers.summary import summary_in

UNDERLAY = IPv4Network("198.18.0.0/16")
TUNNELS_S_MAX = 900

_IP_PKTINFO, _SO_RCVBUFFORCE = 8, 33
_INITIATION, _RESPONSE, _DATA = (kind.to_bytes(4, "little") for kind in (1, 2, 4))
_PROBE, _PROBE_ANSWER = b"WMP1\0", b"WMP1\1"


@dataclass
class Session:
    remote_index: bytes
    receiving: ChaCha20Poly1305
    sending: ChaCha20Poly1305
    counters: count = field(default_factory=count)


class Responder:
    """One host's end of its tunnel. Section 5.4 of the WireGuard paper describes the messages."""

    def __init__(self, identity, agent_key, secret):
        self._identity, self._agent_key = identity, bytes(agent_key)
        self._preshared_key = secret.preshared_key(identity.wireguard_public_key, agent_key)
        self._sessions = []
        self.has_answered = False

    def answer(self, datagram, source):
        """Return the response to a datagram from the underlay, or None."""
        if datagram.startswith(_INITIATION):
            return self._answer_handshake(datagram)
        if datagram.startswith(_DATA):
            return self._answer_data(datagram)
        key = check_packet.CheckKey.of(self._preshared_key)
        if (check := check_packet.decode(datagram, key)) is None:
            return None
        observed = Endpoint(IPv4Address(source[0]), source[1])
        return replace(check, sender=check.receiver, receiver=check.sender, observed_endpoint=observed).encode(key)

    def _answer_handshake(self, message):
        """Only the agent knows this host, so its encrypted key and timestamp are not verified."""
        remote_index, remote_ephemeral = message[4:8], message[8:40]
        static, ephemeral = (
            X25519PrivateKey.from_private_bytes(bytes(self._identity.wireguard_key)),
            X25519PrivateKey.generate(),
        )
        public = ephemeral.public_key().public_bytes_raw()
        chain = digest = blake2s(b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s").digest()
        remote_keys = [X25519PublicKey.from_public_bytes(key) for key in (remote_ephemeral, self._agent_key)]
        for part in (
            remote_ephemeral,
            *map(static.exchange, remote_keys),
            public,
            *map(ephemeral.exchange, remote_keys),
        ):
            (chain,) = _derive(chain, part, 1)
        chain, tau, key = _derive(chain, bytes(self._preshared_key), 3)
        prologue = b"WireGuard v1 zx2c4 Jason@zx2c4.com", bytes(self._identity.wireguard_public_key)
        for part in (*prologue, remote_ephemeral, message[40:88], message[88:116], public, tau):
            digest = blake2s(digest + part).digest()
        index = len(self._sessions).to_bytes(4)
        self._sessions.append(Session(remote_index, *map(ChaCha20Poly1305, _derive(chain, b"", 2))))
        response = _RESPONSE + index + remote_index + public + ChaCha20Poly1305(key).encrypt(bytes(12), b"", digest)
        mac_key = blake2s(b"mac1----" + self._agent_key).digest()
        return response + blake2s(response, key=mac_key, digest_size=16).digest() + bytes(16)

    def _answer_data(self, message):
        session = self._sessions[int.from_bytes(message[4:8])]
        reply = _reply_to(session.receiving.decrypt(bytes(4) + message[8:16], message[16:], None))
        if reply is None:
            return None
        self.has_answered = True
        counter = next(session.counters).to_bytes(8, "little")
        padded = reply + bytes(-len(reply) % 16)
        return _DATA + session.remote_index + counter + session.sending.encrypt(bytes(4) + counter, padded, None)


def _derive(chain, material, key_count):
    """HKDF with BLAKE2s."""
    secret, keys = hmac.digest(chain, material, "blake2s"), [b""]
    for number in range(1, key_count + 1):
        keys.append(hmac.digest(secret, keys[-1] + bytes([number]), "blake2s"))
    return keys[1:]


def _reply_to(packet):
    """Return the packet that answers a packet in the tunnel, or None."""
    if packet and packet[0] >> 4 == 6 and packet[6] == socket.IPPROTO_UDP:
        reply = _udp_reply(packet[40 : 40 + int.from_bytes(packet[4:6])])
        length, addresses = len(reply).to_bytes(2), packet[24:40] + packet[8:24]
        covered = addresses + length + socket.IPPROTO_UDP.to_bytes(2) + reply + bytes(len(reply) % 2)
        return packet[:4] + length + packet[6:8] + addresses + reply[:6] + checksum(covered) + reply[8:]
    if not packet.startswith(b"\x45"):
        return None
    protocol, payload = packet[9], packet[20 : int.from_bytes(packet[2:4])]
    if protocol == socket.IPPROTO_ICMP and payload[0] == 8:
        reply = bytes(2) + checksum(payload[4:] + bytes(len(payload) % 2)) + payload[4:]
    elif protocol == socket.IPPROTO_UDP:
        reply = _udp_reply(payload)
    else:
        return None
    header, addresses = struct.pack("!BxH4xBB", 0x45, 20 + len(reply), 64, protocol), packet[16:20] + packet[12:16]
    return header + checksum(header + addresses) + addresses + reply


def _udp_reply(datagram):
    """Return the datagram that answers this one, without a checksum."""
    (source_port, port), content = struct.unpack_from("!HH", datagram), datagram[8:]
    if port == PROBE_PORT and content.startswith(_PROBE):
        content = _PROBE_ANSWER + content[len(_PROBE) :][:8]
    return struct.pack("!HHHH", port, source_port, 8 + len(content), 0) + content


class LightPeers(Inventor):
    def __init__(self):
        super().__init__()
        self._addresses, self._responders = {}, {}

    async def run(self, address):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
            udp.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 16 << 20)
            udp.bind(("", PORT))
            asyncio.get_running_loop().add_reader(udp, self._receive, udp)
            await super().run(address)

    async def tunnels(self):
        async with asyncio.timeout(TUNNELS_S_MAX):
            while not self._have_all_answered():  # noqa: ASYNC110
                await asyncio.sleep(0.1)

    def _have_all_answered(self):
        return all(responder.has_answered for responder in self._responders.values())

    def _summary(self, host, padding):
        agent = summary_in(self._agent.summary)
        if host not in self._addresses:
            self._addresses[host] = address = UNDERLAY[len(self._addresses) + 1]
            agent_key = wireguard_key_of(self._link.peer, agent.wireguard_proof)
            self._responders[address.packed] = Responder(host.identity, agent_key, self._secret)
        own = super()._summary(host, padding)
        # All other fields are the agent's, so the host appears to run the same release.
        return replace(
            agent,
            nickname=own.nickname,
            wireguard_proof=own.wireguard_proof,
            overlay_ipv4=own.overlay_ipv4,
            ring=own.ring,
            endpoints=(f"{self._addresses[host]}:{PORT}",),
            seen_as=(),
            relay_ports=None,
        )

    def _hear(self, encoded):
        # A real neighbour sends no digest while both ends have the same records.
        if not (isinstance(wire.decode(encoded), wire.StateHash) and self._hosts and self._have_all_answered()):
            super()._hear(encoded)

    def _receive(self, udp):
        datagram, [(level, kind, info)], _, source = udp.recvmsg(65536, 64)
        local = info[8:12]
        if (responder := self._responders.get(local)) and (response := responder.answer(datagram, source)):
            udp.sendmsg([response], [(level, kind, bytes(4) + local + local)], 0, source)


if __name__ == "__main__":
    asyncio.run(LightPeers().run(sys.argv[1]))
