"""Tests the parsing of `--proxy` and the lookup of the proxy password."""

import pytest

from weavemesh.base.errors import UserError
from weavemesh.config.proxy import PASSWORD_VARIABLE, Proxy, parse_proxy


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("http://proxy.example.com:3128", Proxy("proxy.example.com", 3128)),
        ("HTTP://10.0.0.1:8080/", Proxy("10.0.0.1", 8080)),
        ("proxy:3128", Proxy("proxy", 3128)),
        ("http://[2001:db8::1]:3128", Proxy("2001:db8::1", 3128)),
        ("http://corp%5Canne@proxy:3128", Proxy("proxy", 3128, "corp\\anne")),
        ("http://anne@example.com@proxy:3128", Proxy("proxy", 3128, "anne@example.com")),
    ],
)
def test_usual_forms_are_read(text, expected):
    assert parse_proxy(text) == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("http://anne:hunter2@proxy:3128", "would be visible"),
        ("anne:hunter2/#?@@proxy:3128", "would be visible"),
        ("http://anne%3Ahunter2@proxy:3128", "colon"),
        ("http://anne:hunter2", "host and a port"),
        ("socks5://hunter2@proxy:1080", "only http:// proxies"),
        ("https://proxy:3128", "only http:// proxies"),
        ("http://proxy", "host and a port"),
        ("http://proxy:3128/hunter2.pac", "not the URL"),
        ("http://anne%0D%0A@proxy:3128", "control character"),
    ],
)
def test_an_error_has_the_cause_and_never_quotes_the_option(text, cause):
    with pytest.raises(UserError, match=cause) as raised:
        parse_proxy(text)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_password_comes_from_the_variable_or_else_from_a_private_file(tmp_path, encoding):
    proxy, environment = Proxy("proxy", 3128, "anne", tmp_path / "password"), {PASSWORD_VARIABLE: "first"}
    assert proxy.password(environment) == "first" and not environment
    with pytest.raises(UserError, match="no password"):
        proxy.password({})
    proxy.password_file.write_bytes(" pä:ss #1 \r\n".encode(encoding))
    proxy.password_file.chmod(0o644)
    with pytest.raises(UserError, match="chmod"):
        proxy.password({})
    proxy.password_file.chmod(0o600)
    assert proxy.password({}) == " pä:ss #1 "
