"""Writes index.html of a release: index_page.py FOLDER IMAGE FINGERPRINT (empty for an unsigned release)

The page lists the files for people, and for `pip install --find-links`, also where the web server lists no folders.
"""

import hashlib
import sys
from html import escape
from pathlib import Path
from urllib.parse import quote

PAGE = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<title>weavemesh {version}</title>
<style>
body {{ font-family: sans-serif; max-width: 60em; margin: 2em auto; padding: 0 1em; line-height: 1.5 }}
pre {{ overflow-x: auto }}
li, code {{ overflow-wrap: anywhere }}
</style>
<h1>weavemesh {version}</h1>
<p>An encrypted network between hosts and their containers.
<p>{trust}
<h2>Install</h2>
<p>On a host, as root:
<pre>curl -fsSL ADDRESS/install.sh | sh -s {source} {option}</pre>
<p>With Helm, after the image is in the registry as <code>{image}</code>, or on the nodes:
<pre>helm install weavemesh weavemesh --repo ADDRESS --version {tag}
head -c 32 /dev/urandom | base64 |
  kubectl -n weavemesh create secret generic weavemesh --from-file=secret=/dev/stdin</pre>
<p>The plugin for kubectl, on Linux or macOS:
<pre>pipx install ADDRESS/kubectl_weavemesh-{quoted_version}-py3-none-any.whl</pre>
<h2>Files</h2>
<ul>
{files}
</ul>
<details>
<summary>The wheels of the dependencies</summary>
<ul>
{dependencies}
</ul>
</details>
<script>
const address = new URL(".", location).href.replace(/[/]$/, "");
for (const block of document.querySelectorAll("pre")) {{
  block.textContent = block.textContent.replaceAll("ADDRESS", address);
}}
</script>
"""
SIGNED = "The key <code>{}</code> has signed this release. Compare it with the one that the publisher names elsewhere."
UNSIGNED = "<strong>This release is unsigned.</strong> Nothing shows who made it."


def page(folder: Path, *, image: str, fingerprint: str) -> str:
    names = [path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()]
    # These are written later, because they cover this page.
    names += ["SHA256SUMS", "SHA256SUMS.asc"] if fingerprint else ["SHA256SUMS"]
    items = {name: _item(folder, name) for name in sorted(names)}
    version = (folder / "VERSION").read_text().strip()
    return PAGE.format(
        version=version,
        quoted_version=quote(version),
        image=escape(image),
        tag=image.rpartition(":")[2],
        trust=SIGNED.format(fingerprint) if fingerprint else UNSIGNED,
        source="--" if "URL" in names else "ADDRESS",
        option=f"--key {fingerprint}" if fingerprint else "--unsigned",
        files="\n".join(item for name, item in items.items() if not name.startswith("dependencies/")),
        dependencies="\n".join(item for name, item in items.items() if name.startswith("dependencies/")),
    )


def _item(folder: Path, name: str) -> str:
    link = quote(name)
    if name.endswith((".whl", ".tar.gz")):
        link += f"#sha256={hashlib.sha256((folder / name).read_bytes()).hexdigest()}"
    return f'<li><a href="{link}">{escape(name)}</a>'


if __name__ == "__main__":
    release = Path(sys.argv[1])
    (release / "index.html").write_text(page(release, image=sys.argv[2], fingerprint=sys.argv[3]), encoding="utf-8")
