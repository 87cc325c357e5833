"""Prints the SBOM of a release in CycloneDX 1.6: sbom.py FOLDER

It opens each wheel, Debian package and image, and lists the packages that it finds there. In the SBOM, a file of the
release "depends on" what it contains. It needs only the standard library and dpkg-deb.
"""

import hashlib
import io
import json
import re
import subprocess
import sys
import tarfile
import uuid
import zipfile
from collections.abc import Iterator
from datetime import UTC, datetime
from email import message_from_bytes
from pathlib import Path
from typing import Any
from urllib.parse import quote

Component = dict[str, Any]
Files = dict[str, bytes]
"""The contents of those files in an archive that describe packages, by their paths."""

CONSTRAINTS = Path(__file__).resolve().parents[2] / "constraints.txt"
DESCRIBING = re.compile(r"\.dist-info/(METADATA|sboms/.+\.json)$|/musl\.version$|/dpkg/status\.d/.|/copyright$")
OWN_LICENSES = [{"expression": "Apache-2.0"}]


def sbom(folder: Path) -> dict[str, Any]:
    version = (folder / "VERSION").read_text().strip()
    components: dict[str, Component] = {}
    contents: dict[str, list[str]] = {}
    patterns = ("*.whl", "*.tar.gz", "*.tgz", "apt/*.deb", "*.tar", "dependencies/*.whl")
    for path in (path for pattern in patterns for path in sorted(folder.glob(pattern))):
        name = path.relative_to(folder).as_posix()
        components[name] = {
            "type": "container" if path.suffix == ".tar" else "file",
            "name": name,
            "hashes": [_sha256(hashlib.sha256(path.read_bytes()).hexdigest())],
        }
        inside = {package["purl"]: package for package in _packages(_files(path))}
        components |= inside
        contents[name] = sorted(inside)
    release = {"bom-ref": "release", "type": "application", "name": "weavemesh", "version": version}
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": uuid.uuid4().urn,
        "version": 1,
        "metadata": {
            "timestamp": datetime.now(UTC).isoformat(timespec="seconds"),
            "component": release | {"licenses": OWN_LICENSES},
        },
        "components": [{"bom-ref": reference} | component for reference, component in components.items()],
        "dependencies": [
            {"ref": name, "dependsOn": inside} for name, inside in {"release": list(contents), **contents}.items()
        ],
    }


def _files(path: Path) -> Files:
    if path.suffix == ".whl":
        with zipfile.ZipFile(path) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist() if DESCRIBING.search(name)}
    if path.suffix == ".deb":
        return _files_of_tar(subprocess.check_output(["dpkg-deb", "--fsys-tarfile", path]))
    if path.suffix == ".tar":
        with tarfile.open(path) as image:
            (manifest,) = json.load(image.extractfile("manifest.json"))
            layers = [_files_of_tar(image.extractfile(layer).read()) for layer in manifest["Layers"]]
        return {name: content for layer in layers for name, content in layer.items()}
    # The sdist and the chart have only files of weavemesh.
    return {}


def _files_of_tar(content: bytes) -> Files:
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        return {
            member.name.removeprefix("./"): archive.extractfile(member).read()
            for member in archive
            if member.isfile() and DESCRIBING.search(member.name)
        }


def _packages(files: Files) -> Iterator[Component]:
    for name, content in files.items():
        if name.endswith(".dist-info/METADATA"):
            yield _python_package(content)
        elif ".dist-info/sboms/" in name:
            yield from _compiled_in(content)
        elif name.endswith("/musl.version"):
            yield _debian_source("musl", content.decode().strip()) | {"licenses": [{"expression": "MIT"}]}
        elif "/status.d/" in name:
            yield from _debian_package(content, files)


def _python_package(metadata: bytes) -> Component:
    fields = message_from_bytes(metadata)
    name, version = re.sub(r"[-_.]+", "-", fields["Name"]).lower(), fields["Version"]
    package = _library(name, version, purl=f"pkg:pypi/{name}@{quote(version)}")
    if name in ("weavemesh", "kubectl-weavemesh"):
        return package | {"licenses": OWN_LICENSES}
    if expression := fields["License-Expression"]:
        package["licenses"] = [{"expression": expression}]
    elif fields["License"] and "\n" not in fields["License"]:
        package["licenses"] = _named([fields["License"]])
    else:
        classifiers = fields.get_all("Classifier", [])
        package["licenses"] = _named([line.split(" :: ")[-1] for line in classifiers if line.startswith("License ::")])
    pin = re.search(rf"^{name}=={re.escape(version)} (.*\\\n)+.*", CONSTRAINTS.read_text(), re.MULTILINE)
    if pin is None:
        sys.exit(f"sbom: the release contains {name} {version}, but constraints.txt does not; run `make constraints`")
    files = {
        "type": "distribution",
        "url": package["purl"],
        "comment": "The build accepts only files of this package that have one of these hashes.",
        "hashes": [_sha256(digest) for digest in re.findall(r"sha256:(\w+)", pin[0])],
    }
    return package | {"externalReferences": [files]}


def _compiled_in(own_sbom: bytes) -> Iterator[Component]:
    """What a wheel says about its compiled modules (PEP 770), such as OpenSSL and Rust crates in cryptography."""
    for component in json.loads(own_sbom).get("components", []):
        if "purl" in component and "version" in component and not component["purl"].startswith("pkg:pypi/"):
            # The rest of a purl may be a path on the machine that has built the wheel.
            purl = re.split(r"[?#]", component["purl"])[0]
            kept = {key: component[key] for key in ("licenses", "hashes") if key in component}
            yield _library(component["name"], component["version"], purl=purl) | kept


def _debian_package(control: bytes, files: Files) -> Iterator[Component]:
    fields = message_from_bytes(control)
    name, version = fields["Package"], fields["Version"]
    release = "distro=debian-13"
    source = fields.get("Source", name).replace(" (", "@").removesuffix(")")
    purl = f"pkg:deb/debian/{name}@{quote(version)}?arch={fields['Architecture']}&{release}&upstream={quote(source)}"
    notice = f"usr/share/doc/{name}/copyright"
    text = files.get(notice, b"").decode(errors="replace")
    # Only notices in Debian's machine-readable format name their licences.
    licenses = re.findall(r"^License: *(\S.*?) *$", text, re.MULTILINE) if text.startswith("Format:") else []
    yield _library(name, version, purl=purl) | {"licenses": _named(licenses or [f"see Debian's /{notice}"])}
    linked = f"{fields['Built-Using']} {fields['Static-Built-Using']}"
    for other, its_version in re.findall(r"([^\s,]+) \(= (\S+)\)", linked):
        yield _debian_source(other, its_version)


def _debian_source(name: str, version: str) -> Component:
    """A source package of Debian whose code is linked statically."""
    return _library(name, version, purl=f"pkg:deb/debian/{name}@{quote(version)}?arch=source")


def _library(name: str, version: str, *, purl: str) -> Component:
    return {"type": "library", "name": name, "version": version, "purl": purl}


def _named(licenses: list[str]) -> list[dict[str, Any]]:
    return [{"license": {"name": name}} for name in sorted(set(licenses))]


def _sha256(digest: str) -> dict[str, str]:
    return {"alg": "SHA-256", "content": digest}


if __name__ == "__main__":
    json.dump(sbom(Path(sys.argv[1])), sys.stdout, indent=1)
