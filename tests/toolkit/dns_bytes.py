"""What must hold for the project's own DNS parsers, whatever bytes they get."""

from weavemesh.containers.dns import packet
from weavemesh.containers.dns.wire import Question, read_message
from weavemesh.policy.domains import message


def check_parsers(query: bytes, response: bytes) -> None:
    """No parser raises, and dnspython reads the same question from each query that the short path accepts."""
    message.question_of(response)
    message.read_answer(response)
    read_message(response)
    parsed, plain, layout = read_message(query), packet.read_query(query), packet.read_layout(query, response)
    if plain is None:
        return
    assert Question.of(parsed) == Question.of(read_message(b"id" + plain.forwarded)) == plain.question
    if layout is not None:
        passed = packet.read_layout(query, packet.passed_on(plain, response, layout, age_s=0))
        # The compression pointers of a damaged alias may lead into the header, which changes.
        assert passed == layout or layout.aliases
