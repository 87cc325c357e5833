"""Tests for `TlsChannel` without sockets: members accept each other, and both ends get a reason for each failure."""

import ssl

import pytest

from tests.unit.weavemesh.mesh.control.transport.members import MONTH_S, OURS, THEIRS, issuer
from weavemesh.credentials.certificates import LeafIssuer
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.tls import TlsChannel


def meet(dialer, acceptor):
    """Exchange bytes between two TLS ends until both have completed or failed the handshake."""
    ends = [TlsChannel(dialer, outbound=True), TlsChannel(acceptor, outbound=False)]
    outcomes = [ends[0], ends[1]]
    ends[0].start()
    for _ in range(4):
        for source, destination in ((0, 1), (1, 0)):
            chunk = ends[source].outgoing()
            if not chunk or isinstance(outcomes[destination], LinkFailed):
                continue
            try:
                ends[destination].receive(chunk)
            except LinkFailed as failure:
                outcomes[destination] = failure
    return outcomes[0], outcomes[1]


def codes(dialer, acceptor):
    near, far = (outcome.kind if isinstance(outcome, LinkFailed) else None for outcome in meet(dialer, acceptor))
    return near, far


def dial(authority=OURS, *, clock_off_s=0.0):
    return issuer(authority, clock_off_s=clock_off_s).contexts().dial


def accept(authority=OURS, *, clock_off_s=0.0):
    return issuer(authority, clock_off_s=clock_off_s).contexts().accept


def blind(authority):
    """Return a dialling context that skips certificate verification, to test how the server treats the client."""
    context = dial(authority)
    context.verify_mode = ssl.CERT_NONE
    return context


def test_members_accept_each_other():
    one, other = issuer(), issuer()
    near, far = meet(one.contexts().dial, other.contexts().accept)
    assert isinstance(near, TlsChannel)
    assert isinstance(far, TlsChannel)
    assert (near.peer, far.peer) == (other.identity.name, one.identity.name)
    near.write(b"hello")
    assert far.receive(near.outgoing()) == b"hello"
    near.end()
    with pytest.raises(LinkFailed, match="it closed the link"):
        far.receive(near.outgoing())


def test_wrong_secret_is_reported_on_both_sides():
    assert codes(dial(THEIRS), accept(OURS)) == (Failure.WRONG_SECRET, Failure.WRONG_SECRET)


def test_wrong_secret_is_reported_even_if_the_dialer_checks_nothing():
    assert codes(blind(THEIRS), accept(OURS)) == (Failure.WRONG_SECRET, Failure.WRONG_SECRET)


def test_two_secrets_can_be_trusted_at_once():
    both = LeafIssuer(identity=Identity.generate(), authority=OURS, also_trusted=(THEIRS,)).contexts()
    knows_ours = LeafIssuer(identity=Identity.generate(), authority=THEIRS, also_trusted=(OURS,)).contexts()
    assert codes(knows_ours.dial, both.accept) == (None, None)
    assert codes(both.dial, knows_ours.accept) == (None, None)


@pytest.mark.parametrize("off_s", [-MONTH_S, MONTH_S])
def test_wrong_clock_is_reported_on_both_sides(off_s):
    assert codes(dial(clock_off_s=off_s), accept()) == (Failure.EXPIRED, Failure.EXPIRED)
    assert codes(dial(), accept(clock_off_s=off_s)) == (Failure.EXPIRED, Failure.EXPIRED)


def test_clock_may_be_wrong_by_hours():
    for off_s in (-20 * 3600.0, 20 * 3600.0):
        assert codes(dial(clock_off_s=off_s), accept()) == (None, None)


def test_web_server_and_browser_are_not_reported_as_a_wrong_secret():
    server, browser = accept(THEIRS), blind(THEIRS)
    for context in (server, browser):
        context.set_alpn_protocols(["h2"])
    assert codes(dial(), server)[0] is Failure.NOT_WEAVEMESH
    assert codes(browser, accept())[1] is Failure.NOT_WEAVEMESH
    nobody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    nobody.check_hostname = False
    nobody.verify_mode = ssl.CERT_NONE
    assert codes(nobody, accept())[1] is Failure.NOT_WEAVEMESH
    nobody.maximum_version = ssl.TLSVersion.TLSv1_2
    assert codes(nobody, accept())[1] is Failure.NOT_WEAVEMESH


def test_other_protocol_version_is_reported_on_both_sides():
    later = accept()
    later.set_alpn_protocols(["weavemesh/9"])
    assert codes(dial(), later) == (Failure.WRONG_VERSION, Failure.WRONG_VERSION)


def test_member_with_the_name_of_another_is_refused():
    class Impostor(Identity):
        @property
        def name(self):
            return victim.name

    victim = Identity.generate()
    honest = Identity.generate()
    impostor = Impostor(identity_key=honest.tls_key, wireguard_seed=bytes(32), nickname=honest.nickname)
    contexts = LeafIssuer(identity=impostor, authority=OURS).contexts()
    assert codes(contexts.dial, accept())[1] is Failure.WRONG_IDENTITY
    assert codes(dial(), contexts.accept)[0] is Failure.WRONG_IDENTITY


@pytest.mark.parametrize("garbage", [b"G", b"\x00", b"SSH-2.0-x\r\n", b"\xff" * 100, b"\x16\x03\x01\x00\x05hello"])
def test_garbage_is_detected_by_its_first_bytes(garbage):
    for end in (TlsChannel(accept(), outbound=False), TlsChannel(dial(), outbound=True)):
        with pytest.raises(LinkFailed) as failure:
            end.receive(garbage)
        assert failure.value.kind is Failure.NOT_WEAVEMESH


def test_changed_record_ends_the_link():
    near, far = meet(dial(), accept())
    near.write(b"hello")
    record = bytearray(near.outgoing())
    record[-1] ^= 1
    with pytest.raises(LinkFailed, match="encryption failed") as failure:
        far.receive(bytes(record))
    assert failure.value.kind is Failure.LOST


@pytest.mark.parametrize("step", [1, 1000, 16 * 1024, 1 << 20])
def test_all_data_is_read_however_it_is_split(step):
    near, far = meet(dial(), accept())
    sent = [bytes([number]) * length for number, length in enumerate((1, 40_000, 3, 70_000, 1))]
    for part in sent[: 3 if step == 1 else 5]:
        near.write(part)
    stream = near.outgoing()
    read = b"".join(far.receive(memoryview(stream)[at : at + step]) for at in range(0, len(stream), step))
    assert read == b"".join(sent[: 3 if step == 1 else 5])


def test_data_before_the_end_is_read_first():
    near, far = meet(dial(), accept())
    near.write(b"farewell")
    near.end()
    assert far.receive(near.outgoing()) == b"farewell"
    with pytest.raises(LinkFailed, match="it closed the link"):
        far.receive(b"")
