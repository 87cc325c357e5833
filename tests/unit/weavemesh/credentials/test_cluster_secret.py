"""The cluster secret: typos and weak texts are refused, it is never shown, and all hosts derive the same keys."""

import random
from base64 import b64encode, urlsafe_b64encode
from pathlib import Path

import pytest

from tests.toolkit.saved_text import WAYS
from weavemesh.base.errors import UserError
from weavemesh.credentials.cluster_secret import ENVIRONMENT, PREFIX, ClusterSecret
from weavemesh.credentials.identity import Identity

OWN = "Tr0ub4dor&3-xkcd-staple"


def refusal(text):
    with pytest.raises(UserError) as failure:
        ClusterSecret.parse(text)
    assert text.strip() not in str(failure.value) or not text.strip()
    return failure.value.sentence


def test_generated_secret_can_be_typed_in_any_case_and_grouping():
    secret = ClusterSecret.generate()
    text = secret.text()
    assert text.startswith(PREFIX)
    assert ClusterSecret.parse(f"  {text}\n") == secret
    assert ClusterSecret.parse(text.upper()) == secret
    assert ClusterSecret.parse(PREFIX + text.removeprefix(PREFIX).replace("-", "")) == secret
    assert ClusterSecret.parse(text.upper()).text() == text
    assert ClusterSecret.generate() != secret


def test_every_typo_in_a_generated_secret_is_detected():
    text = ClusterSecret.generate().text()
    for at in range(len(PREFIX), len(text)):
        if text[at] == "-":
            continue
        wrong = text[:at] + ("a" if text[at] != "a" else "b") + text[at + 1 :]
        assert "typo" in refusal(wrong), at
    assert "typo" in refusal(text[:-1])
    assert "typo" in refusal(text + "a")
    assert "typo" in refusal(PREFIX + "1890")
    with pytest.raises(UserError, match="typo"):
        ClusterSecret.parse(text[:-1], force=True)


@pytest.mark.parametrize(
    "weak",
    [
        "short",
        "ManchesterUnited2019!",
        "correct horse battery staple",
        "Tr0ub4dor&3-xkcd-staple",
        "155b7812693218c4237246fdc0891ecb",
        "ab" * 32,
        "0123456789abcdef" * 4,
        bytes(range(32)).hex(),
        "deadbeef" * 8,
        b64encode(bytes(32)).decode(),
        b64encode(b"an encoded password of Weave Net").decode(),
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopq",
        "correct-horse-battery-staple-monkey-dragons",
        "Manchester-United_Football-Club_2019-Season",
    ],
)
def test_weak_secret_is_refused_unless_forced(weak):
    assert "weak" in refusal(weak)
    assert ClusterSecret.parse(weak, force=True).text() == weak


def test_random_bytes_are_accepted_as_hex_and_base64():
    rng = random.Random(1)
    for _ in range(100):
        raw = rng.randbytes(32)
        for text in (raw.hex(), raw.hex().upper(), b64encode(raw).decode(), urlsafe_b64encode(raw).decode()):
            assert ClusterSecret.parse(f"{text}\r\n").text() == text


def test_refusal_says_how_to_force_a_weak_secret():
    with pytest.raises(UserError, match="`weavemesh set --force-weak-secret`"):
        ClusterSecret.parse(OWN)


def test_empty_long_and_multiline_secrets_are_refused():
    assert "empty" in refusal(" \n")
    assert "characters" in refusal(OWN * 100)
    assert "line break" in refusal(f"{OWN}\n{OWN}")


def test_secret_is_not_shown_by_repr_or_hash():
    secret = ClusterSecret.parse(OWN, force=True)
    secret.fingerprint()
    assert OWN not in repr(secret) + str(secret) + f"{secret!r:>40} {[secret]}"
    with pytest.raises(TypeError):
        hash(secret)


def test_derived_keys_never_change():
    """These bytes are part of the wire format. Changing them would split a mesh during an upgrade."""
    secret = ClusterSecret.parse(OWN, force=True)
    assert secret.fingerprint() == "abv6glot"
    assert secret.authority_seed().hex() == "a54d89400bb2c7f6d8af0f475c7f967b75218502e9e4277dacb5269a182ad87a"
    mine, theirs = (Identity.generate().wireguard_public_key for _ in range(2))
    key = secret.preshared_key(mine, theirs)
    assert key == ClusterSecret.parse(OWN, force=True).preshared_key(theirs, mine)
    assert key != secret.preshared_key(mine, Identity.generate().wireguard_public_key)
    other = ClusterSecret.parse(OWN + "!", force=True)
    assert key != other.preshared_key(mine, theirs)
    assert secret.fingerprint() != other.fingerprint()
    assert secret.authority_seed() != other.authority_seed()


def test_derived_keys_do_not_depend_on_how_the_secret_is_written():
    text = "wm1-" + "-".join([*["aaaaaaaa"] * 6, "aaaik3fg"])
    assert ClusterSecret.parse(text.replace("-", " ").upper().replace("WM1 ", "wm1-")).text() == text
    assert ClusterSecret.parse(text).fingerprint() == "zmmrwuyh"
    assert (
        ClusterSecret.parse(text).authority_seed().hex()
        == "934e775d8794d7234e2ad7706754016edb47f57d77a3960db6390379958de139"
    )


def test_written_secret_is_loaded_and_only_overwritten_if_forced(tmp_path):
    path = tmp_path / "etc" / "secret"
    secret = ClusterSecret.generate()
    secret.write(path)
    assert path.stat().st_mode & 0o777 == 0o600
    assert ClusterSecret.load(path, environment={}) == secret
    other = ClusterSecret.generate()
    with pytest.raises(UserError, match="already a cluster secret"):
        other.write(path)
    assert ClusterSecret.load(path, environment={}) == secret
    other.write(path, force=True)
    assert ClusterSecret.load(path, environment={}) == other


def test_secret_in_the_environment_is_preferred_and_removed(tmp_path):
    environment = {ENVIRONMENT: OWN, "OTHER": "stays"}
    assert ClusterSecret.load(tmp_path / "none", environment=environment, force=True).text() == OWN
    assert environment == {"OTHER": "stays"}


def test_unusable_secret_file_is_reported_with_a_remedy(tmp_path):
    path = tmp_path / "secret"

    def failure():
        with pytest.raises(UserError) as caught:
            ClusterSecret.load(path, environment={})
        assert str(path) in caught.value.sentence
        return str(caught.value)

    assert "there is no cluster secret" in failure()
    path.touch(0o600)
    assert "is empty" in failure()
    path.write_bytes(b"\xff\xfe\x00")
    assert "is not text" in failure()
    path.write_text(OWN)
    path.chmod(0o644)
    assert f"readable by others (mode 0644); run `chmod 600 {path}`" in failure()
    path.unlink()
    path.mkdir()
    assert "is a directory" in failure()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("text", [ClusterSecret.generate().text(), '"pässword €"'], ids=["generated", "chosen"])
def test_the_secret_is_the_same_however_it_was_saved(tmp_path, way, text):
    path = tmp_path / "secret"
    path.touch(mode=0o600)
    path.write_bytes(WAYS[way](f"{text} \n"))
    assert ClusterSecret.load(path, environment={}, force=True).text() == text


def test_invisible_characters_of_a_copy_do_not_change_the_secret():
    secret = ClusterSecret.generate()
    copied = "\ufeffwm1-" + secret.text()[4:].replace("-", "\u2011\u200b") + "\xa0\r\n"
    assert ClusterSecret.load(Path("none"), environment={"WEAVEMESH_SECRET": copied}) == secret


@pytest.mark.parametrize(
    ("form", "cause"), [('"{}"', "quotes"), ("WEAVEMESH_SECRET={}", "other text"), ("a\u200b{}", "at position 2")]
)
def test_text_around_the_secret_is_named_as_the_cause(form, cause):
    with pytest.raises(UserError, match=cause):
        ClusterSecret.parse(form.format(ClusterSecret.generate().text()))
