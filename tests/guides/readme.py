"""Follows the README on two hosts that have weavemesh and Docker."""

from tests.guides.guide import Guide
from tests.guides.hosts import PAGE_OF_NGINX

VERSION = r"(?m)(?<= )\d+\.\d+\.\d+\S*$"


def follow_readme(guide: Guide) -> None:
    """Run its commands and no others. Those that need updates from the other host may be repeated."""
    guide.run("nginx")
    assert PAGE_OF_NGINX in guide.repeat("wget")
    guide.run("weavemesh apply")
    guide.repeat("weavemesh why")
    with guide.running("weavemesh ui") as terminal:
        terminal.wait_for("http://127.0.0.1:6786/")
    guide.repeat("weavemesh status", varying=[VERSION])
    guide.assert_finished()
