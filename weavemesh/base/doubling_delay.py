"""A delay for exponential backoff."""


class DoublingDelay:
    """A delay that starts at `first_s` seconds, and doubles up to `longest_s`."""

    def __init__(self, *, first_s: float, longest_s: float) -> None:
        self._first_s = first_s
        self._longest_s = longest_s
        self.current_s = first_s

    def take(self) -> float:
        """Return the current delay in seconds, and double it for the next attempt."""
        delay_s = self.current_s
        self.double()
        return delay_s

    def double(self) -> None:
        """Double the delay, up to its limit."""
        self.current_s = min(2 * self.current_s, self._longest_s)

    def reset(self) -> None:
        """Return to the first delay."""
        self.current_s = self._first_s
