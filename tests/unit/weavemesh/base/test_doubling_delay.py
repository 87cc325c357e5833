"""Tests the delay for exponential backoff."""

from weavemesh.base.doubling_delay import DoublingDelay


def test_delay_doubles_up_to_its_limit_and_starts_again_after_a_reset():
    delay = DoublingDelay(first_s=1.0, longest_s=5.0)
    assert [delay.take() for _ in range(5)] == [1.0, 2.0, 4.0, 5.0, 5.0]
    delay.reset()
    assert [delay.take() for _ in range(2)] == [1.0, 2.0]
