"""Tests the live map's HTTP server and its access control."""

import asyncio
import json
import re
import socket
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.local_api import asked
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.ui import server
from weavemesh.operations.ui.server import MapServer
from weavemesh.operations.ui.watch import Watcher

PAGE = Path(server.__file__).parent / "page"


def get(tmp_path, path, *, token=None, **headers):
    """Request /TOKEN/path from the server, and return the response."""

    def question(agent):
        async def run(watcher):
            listening = MapServer(watcher)
            async with asyncio.TaskGroup() as group:
                serving = group.create_task(listening.serve())
                answer = await asyncio.to_thread(request, listening.address)
                serving.cancel()
            return answer

        def request(address):
            url = urlsplit(address)
            assert url.hostname is not None and url.port is not None
            connection = HTTPConnection(url.hostname, url.port, timeout=DEADLINE_S)
            connection.request("GET", (url.path if token is None else f"/{token}/") + path, headers=headers)
            response = connection.getresponse()
            return response, response.read()

        with closing(Watcher(Hosts([TargetHost("", agent)]))) as watcher:
            watcher.answers()
            return asyncio.run(run(watcher))

    answer = asked(tmp_path, question)
    assert isinstance(answer, tuple)
    return answer


@pytest.mark.parametrize("name", ["", "main.js", "map.css", "icon.svg"])
def test_the_page_may_only_load_its_own_files(tmp_path, name):
    response, body = get(tmp_path, name)
    assert response.status == 200
    assert body == (PAGE / (name or "index.html")).read_bytes()
    policy = response.headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; ") and "unsafe" not in policy and "http" not in policy
    assert response.headers["Referrer-Policy"] == "no-referrer"


def test_the_state_of_the_mesh_and_explanations(tmp_path):
    hosts = json.loads(get(tmp_path, "view")[1])["hosts"]
    assert [host["name"] for host in hosts] == ["n1", "n2", "n3"]
    assert "packets to" in get(tmp_path, "why?one=n2")[1].decode()
    judged = get(tmp_path, "why?one=n1&other=n2&port=tcp/80")[1].decode()
    assert "egress is allowed: no policy restricts it" in judged
    assert "own addresses" in get(tmp_path, f"host?id={hosts[0]['id']}")[1].decode()
    assert "packets to" in get(tmp_path, f"host?id={hosts[1]['id']}")[1].decode()
    assert get(tmp_path, "../server.py")[0].status == 404
    response, body = get(tmp_path, "why?one=n7%3Cscript%3E&other=n2&port=tcp/x")
    assert (response.status, response.headers["Content-Type"]) == (409, "application/json"), body
    assert get(tmp_path, f"why?one=n1&other=n2&port=tcp/{'9' * 5000}")[0].status == 200


@pytest.mark.parametrize("token", ["", "wrong", "%00", "%C3%BC"])
def test_without_the_token_nothing_is_shown(tmp_path, token):
    for path in ("", "view"):
        response, body = get(tmp_path, path, token=token)
        assert response.status == 403 and b"n2" not in body


@pytest.mark.parametrize("name", ["evil.example", "evil.example:6786", "localhost.evil.example", "", "[::1]:80"])
def test_requests_for_other_host_names_are_refused(tmp_path, name):
    """A web page can make its own host name resolve to 127.0.0.1 (DNS rebinding)."""
    assert get(tmp_path, "view", Host=name)[0].status == 421


@pytest.mark.parametrize("name", ["localhost", "localhost:8080", "127.0.0.1:1"])
def test_the_port_may_be_forwarded(tmp_path, name):
    assert get(tmp_path, "view", Host=name)[0].status == 200


def test_a_taken_port_does_no_harm(tmp_path):
    # If binding fails, another process already occupies the port, which serves the test equally well.
    with suppress(OSError), socket.create_server(("127.0.0.1", server.PORT)):
        assert get(tmp_path, "view")[0].status == 200


def test_names_cannot_become_markup():
    scripts = "".join(path.read_text() for path in PAGE.glob("*.js"))
    assert not re.search(
        r"innerHTML|outerHTML|insertAdjacent|document\.write|eval|Function\(|setAttribute\(.on", scripts
    )
    assert not re.search(r"https?://(?!www\.w3\.org/2000/svg)", "".join(path.read_text() for path in PAGE.iterdir()))


def test_each_server_has_its_own_token_that_is_too_long_to_guess():
    tokens = set()
    for _server in range(2):
        listening = MapServer(None, port=0)
        tokens.add(urlsplit(listening.address).path.strip("/"))
        listening._listener.close()
    assert len(tokens) == 2
    assert min(map(len, tokens)) >= 20
