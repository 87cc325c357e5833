"""Installs and removes the CNI executables and their configuration.

Container runtimes may be running at the same time, so the order and the method matter:

- An executable is replaced by renaming, because a running executable cannot be overwritten.
- The configuration is installed last and removed first, because runtimes call the executable for as long as the
  configuration exists.
- The configuration is put in place by a rename within its directory. containerd would not notice a new link, or a file
  that is moved in from another directory.

Files of other software, and files that a user has modified, are left alone. On Kubernetes, the agent updates its own
entries in the configuration, and keeps the plugins that other software has added, such as those of a service mesh.

The configuration uses the older CNI version 0.4.0, because its version must be one that the runtime and every plugin in
the chain support. See docs/guides/container-runtimes.md.
"""

import errno
import json
import os
import re
import secrets
import stat
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import Any

import weavemesh
from weavemesh.base.codes import DISK_UNWRITABLE
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import with_node_note
from weavemesh.base.private_file import full_disk, unwritable

PACKAGE = Path(weavemesh.__file__).parent
EXECUTABLES = (PACKAGE / "share" / "cni" / "weavemesh", PACKAGE.parent / "build" / "cni" / "weavemesh")
"""Possible locations of the CNI executable: in an installed wheel, and in a source tree after `make setup`."""
BUILD_SCRIPTS = (PACKAGE / "share" / "build.sh", PACKAGE.parent / "deploy" / "cni" / "build.sh")
CONFIGURATIONS = (
    PACKAGE / "share" / "10-weavemesh.conflist",
    PACKAGE.parent / "deploy" / "cni" / "10-weavemesh.conflist",
)
NAME, IPAM_NAME = "weavemesh", "weavemesh-ipam"
LOOPBACK = "loopback"
"""Name of the standard plugin that containerd runs for every Kubernetes pod. The weavemesh executable also implements
this plugin.
"""
MAGIC = b"WMC1"
"""Protocol magic that every release of the CNI executable contains. It identifies our executables on disk."""
CHAINED_PLUGINS = {"portmap": "portMappings", "bandwidth": "bandwidth"}
"""The standard plugins that are chained after weavemesh if the host has them, each with its CNI capability."""
RESULTS = Path("/var/lib/cni/results")
"""Default directory in which libcni caches results. A runtime may configure a different directory."""
FOLDERS_FILE = Path("/var/lib/cni/weavemesh-folders")
"""File that lists the directories to which `cni install` has written, one per line."""
USUAL_FOLDERS = ("/etc/cni/net.d", "/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni")
"""Directories that are always searched for weavemesh's CNI files, so that FOLDERS_FILE lists only the others."""
RETIRED = "99-weavemesh.conflist"
"""Name to which the configuration file is renamed during an uninstall. Runtimes use the first file in alphabetical
order, so any other network takes precedence over this name.
"""
_OWN_KEYS = ("cniVersion", "cniVersions", "name", "disableCheck", "plugins")
"""The keys of the configuration that the agent resets. `cniVersions` would override our `cniVersion`."""
_TEMPORARY = ".weavemesh-new-"
"""Name prefix of temporary files. Runtimes do not load these files, because their names have no known suffix."""
_STALE_S = 60.0
_USES_PLUGIN = re.compile(rb'"type"\s*:\s*"weavemesh(-ipam)?"')


def record_install_dirs(*used: Path) -> None:
    """Record the installation directories, so that `remove_everywhere` finds them later."""
    # A failure is not fatal. It only means that `weavemesh uninstall` will miss these directories.
    with suppress(OSError):
        if new := {folder.resolve() for folder in used} - set(_install_dirs()):
            FOLDERS_FILE.parent.mkdir(parents=True, exist_ok=True)
            with FOLDERS_FILE.open("ab") as file:
                file.writelines(os.fsencode(folder) + b"\n" for folder in new)


def check_complete() -> None:
    """Raise UserError if the CNI configuration file is missing from this installation of weavemesh."""
    _first_existing(CONFIGURATIONS)


def _install_dirs() -> list[Path]:
    """Return the existing directories that may contain CNI files of weavemesh."""
    lines = FOLDERS_FILE.read_bytes().splitlines() if FOLDERS_FILE.exists() else []
    return [Path(name) for name in dict.fromkeys((*USUAL_FOLDERS, *map(os.fsdecode, lines))) if os.path.isdir(name)]


def install_executables(bin_dir: Path, *, names: Iterable[str] = (NAME, IPAM_NAME)) -> list[str]:
    """Install the interface plugin and the IPAM plugin, and return a message for each.

    Raises UserError if the executable cannot be built or `bin_dir` cannot be written.
    """
    try:
        bin_dir.mkdir(parents=True, exist_ok=True)
        _remove_stale_temp_files(bin_dir)
        binary = next((path.read_bytes() for path in EXECUTABLES if path.is_file()), None) or _build(bin_dir)
        return [install_file(bin_dir / name, binary, mode=0o755) for name in names]
    except OSError as error:
        raise _unwritable(bin_dir, error) from error


def install_loopback(bin_dir: Path) -> list[str]:
    """Install the `loopback` plugin unless the node has its own, and return messages that say what was done.

    Call this after `install_executables`. The plugin needs no agent. On Kubernetes it is never removed, because the
    cluster's next network plugin may also need `loopback`. Raises UserError if `bin_dir` cannot be written.
    """
    path = bin_dir / LOOPBACK
    try:
        if path.is_symlink() or (path.exists() and MAGIC not in path.read_bytes()):
            return []
        return [install_file(path, (bin_dir / NAME).read_bytes(), mode=0o755)]
    except OSError as error:
        raise _unwritable(bin_dir, error) from error


def remove_loopback(bin_dir: Path, *, conf_dirs: Iterable[Path]) -> list[str]:
    """Remove weavemesh's `loopback` plugin, unless `conf_dirs` configure another network that may need it.

    Return messages that say what was done. Raises UserError if the file cannot be removed.
    """
    path = bin_dir / LOOPBACK
    try:
        if path.is_symlink() or not path.is_file() or MAGIC not in path.read_bytes():
            return []
        if any(folder.is_dir() and _configurations(folder) for folder in conf_dirs):
            return [f"kept {path}, which the other CNI networks may need"]
        path.unlink()
    except OSError as error:
        raise _unwritable(bin_dir, error) from error
    return [f"removed {path}"]


def _build(bin_dir: Path) -> bytes:
    """Compile the CNI executable and return its content. This is needed if weavemesh was installed without a compiler.

    Raises UserError if this host has no suitable C compiler.
    """
    # Build in `bin_dir`, because the script runs the new executable, and /tmp may be mounted noexec.
    with tempfile.TemporaryDirectory(prefix=".weavemesh-build-", dir=bin_dir) as folder:
        command = ("sh", _first_existing(BUILD_SCRIPTS), folder, Path(__file__).with_name("shim.c"))
        if subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode != 0:
            if full_disk(bin_dir):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            raise UserError(
                "the CNI executable must be built, and this host has no suitable C compiler",
                remedy="run `apt-get install gcc libc6-dev` (on Fedora: `dnf install gcc glibc-static`), then this "
                "command again",
            )
        return Path(folder, NAME).read_bytes()


def install_configuration(conf_dir: Path, *, force: bool, chain: Sequence[Mapping[str, object]] = ()) -> list[str]:
    """Install the configuration that makes runtimes call weavemesh, followed by the plugins in `chain`.

    A configuration that a user has modified is replaced only with `force`. Return messages that say what was done.
    Raises UserError if `conf_dir` cannot be written.
    """
    config = conf_dir / _first_existing(CONFIGURATIONS).name
    try:
        conf_dir.mkdir(parents=True, exist_ok=True)
        _remove_stale_temp_files(conf_dir)
        if config.exists() and not force and not _is_unmodified(config):
            sentences = [f"kept {config}, which was changed (--force replaces it)", *_version_advice(config)]
        else:
            sentences = [install_file(config, _encode(_with_ports(_configuration(chain))), mode=0o644)]
        (conf_dir / RETIRED).unlink(missing_ok=True)
        return sentences + _precedence_warning(config)
    except OSError as error:
        raise _unwritable(conf_dir, error) from error


def update_configuration(conf_dir: Path, *, chain: Sequence[Mapping[str, object]]) -> list[str]:
    """Install the configuration of a Kubernetes node, or replace only weavemesh's own entries in the existing one.

    Istio and Linkerd add their plugins to this file, and a pod that starts without them is outside the service mesh.
    Return messages that say what was done. Raises UserError if `conf_dir` cannot be written.
    """
    config, retired = conf_dir / _first_existing(CONFIGURATIONS).name, conf_dir / RETIRED
    own = _configuration(chain)
    content, mode, sentences = _encode(_with_ports(own)), 0o644, []
    try:
        conf_dir.mkdir(parents=True, exist_ok=True)
        _remove_stale_temp_files(conf_dir)
        # After an abandoned uninstall, the other plugins are in the retired file.
        if (source := config if config.exists() else retired).exists():
            existing = _read_object(source) or {}
            if (merged := _merge(existing, own)) is None:
                sentences.append(f"{source} is damaged; restart the installers of any plugins that were chained in it")
            elif merged != own:
                # Other entries may hold credentials, so the mode stays. So does the text if nothing has changed,
                # because other installers watch the file.
                merged = _with_ports(merged)
                content = source.read_bytes() if merged == existing else _encode(merged)
                mode = stat.S_IMODE(source.stat().st_mode)
        sentences.append(install_file(config, content, mode=mode))
        retired.unlink(missing_ok=True)
        return sentences + _precedence_warning(config)
    except OSError as error:
        raise _unwritable(conf_dir, error) from error


def _merge(existing: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return `own` with the plugins and keys that others have added, or None if `existing` does not call weavemesh.

    All plugins keep their order. A standard plugin with other settings than ours is not ours, and is not added twice.
    """
    listed = existing.get("plugins")
    if not isinstance(listed, list):
        return None
    main, *chain = own["plugins"]
    missing = [plugin for plugin in _chain(CHAINED_PLUGINS) if plugin not in chain]
    plugins = [
        main if plugin["type"] == NAME else plugin
        for plugin in listed
        if isinstance(plugin, dict) and "type" in plugin and plugin not in missing
    ]
    if main not in plugins:
        return None
    position = plugins.index(main)
    for plugin in chain:
        kinds = [other["type"] for other in plugins]
        if plugin["type"] in kinds:
            position = max(position, kinds.index(plugin["type"]))
        else:
            position += 1
            plugins.insert(position, plugin)
    added = {key: value for key, value in existing.items() if key not in _OWN_KEYS}
    return {**own, **added, "plugins": plugins}


def _precedence_warning(config: Path) -> list[str]:
    others = [path.name for path in _configurations(config.parent) if path.name < config.name]
    return [f"{config.parent} also contains {', '.join(others)}, which runtimes use instead"] if others else []


def chained_plugins(bin_dir: Path, *, in_container: bool = False) -> tuple[list[Mapping[str, object]], list[str]]:
    """Return the configurations of the standard plugins that exist in `bin_dir`, and notes on what the host then lacks.

    With `in_container`, any symbolic link is accepted as a plugin, because a container cannot follow links to other
    directories of its host.
    """
    present = [
        kind
        for kind in CHAINED_PLUGINS
        if (bin_dir / kind).is_file() or (in_container and (bin_dir / kind).is_symlink())
    ]
    note = (
        f"{bin_dir} has no bandwidth, so bandwidth annotations of pods have no effect; copy it there from the package "
        "containernetworking-plugins or kubernetes-cni, then run `weavemesh cni install` (in Kubernetes: restart the "
        "agent's pod)"
    )
    return _chain(present), [] if "bandwidth" in present else [note]


def missing_plugins(conf_dir: Path, *, chain: Sequence[Mapping[str, object]]) -> list[str]:
    """Return the standard plugins whose job nothing in a node's configuration does after `update_configuration`."""
    config, own = conf_dir / _first_existing(CONFIGURATIONS).name, _configuration(chain)
    existing = None
    # `update_configuration` reports a directory that cannot be read.
    with suppress(OSError):
        existing = _read_object(config if config.exists() else conf_dir / RETIRED)
    plugins = (_merge(existing or {}, own) or own)["plugins"]
    return [kind for kind in CHAINED_PLUGINS if not _has(kind, plugins)]


def _has(kind: str, plugins: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether `plugins` has this standard plugin, or another program's plugin with its capability."""
    return any(
        plugin["type"] == kind
        or (isinstance(wanted := plugin.get("capabilities"), dict) and CHAINED_PLUGINS[kind] in wanted)
        for plugin in plugins
        if plugin["type"] != NAME
    )


def _chain(kinds: Iterable[str]) -> list[Mapping[str, object]]:
    return [{"type": kind, "capabilities": {CHAINED_PLUGINS[kind]: True}} for kind in kinds]


def _configuration(chain: Sequence[Mapping[str, object]]) -> dict[str, Any]:
    """Return the configuration with the plugins in `chain` after weavemesh, which publishes no ports in it."""
    plain: dict[str, Any] = json.loads(_first_existing(CONFIGURATIONS).read_bytes())
    # Disable CHECK, because CRI-O starts a pod only if CHECK succeeds, and the chained plugins have bugs: bandwidth 1.3
    # crashes when it checks a pod without limits, and portmap 1.1 fails when it checks a pod with IPv6.
    return plain | {"disableCheck": True, "plugins": [*plain["plugins"], *chain]} if chain else plain


def _with_ports(config: dict[str, Any]) -> dict[str, Any]:
    """Make runtimes send a container's ports to weavemesh, unless another plugin in `config` publishes them."""
    if _has("portmap", config["plugins"]):
        return config
    ports = {"capabilities": {CHAINED_PLUGINS["portmap"]: True}}
    return config | {"plugins": [plugin | ports if plugin["type"] == NAME else plugin for plugin in config["plugins"]]}


def _encode(config: Mapping[str, object]) -> bytes:
    return json.dumps(config, indent=2).encode() + b"\n"


def _is_unmodified(config: Path) -> bool:
    """Return whether the configuration is exactly what `cni install` writes, with any of the standard plugins."""
    # Releases before 0.8.0 wrote these as they are.
    without_ports = [_configuration(chain) for chain in _subsets(_chain(CHAINED_PLUGINS))]
    return _read_object(config) in [*without_ports, *map(_with_ports, without_ports)]


def _subsets(chain: Sequence[Mapping[str, object]]) -> list[Sequence[Mapping[str, object]]]:
    return [selection for count in range(len(chain) + 1) for selection in combinations(chain, count)]


def _version_advice(config: Path) -> list[str]:
    """Return a warning if a user's configuration specifies a CNI version that some runtimes and plugins reject."""
    content = _read_object(config) or {}
    if "cniVersions" not in content and not str(content.get("cniVersion")).startswith("1."):
        return []
    remedy = 'set "cniVersion" to "0.4.0" there, and remove "cniVersions"'
    return [f"it names CNI 1.0.0 or newer, which older runtimes and plugins refuse; {remedy}"]


def remove_everywhere() -> list[str]:
    """Remove the plugin from every directory in which it was installed, and return messages that say what was done.

    A modified configuration is disabled by renaming it, because runtimes fail as long as a configuration refers to a
    missing plugin. Raises UserError if a directory cannot be written.
    """
    sentences = []
    for folder in _install_dirs():
        config = folder / _first_existing(CONFIGURATIONS).name
        try:
            if config.exists() and not _is_unmodified(config):
                kept = config.rename(f"{config}.disabled")
                sentences.append(f"renamed {config}, which was changed, to {kept.name}")
            sentences += remove_configuration(folder, force=False)
            sentences += [
                f"kept {path}, which no longer works because it uses weavemesh; remove or change it"
                for path in _configurations(folder)
                if path.is_file() and _USES_PLUGIN.search(path.read_bytes())
            ]
        except OSError as error:
            raise _unwritable(folder, error) from error
    for folder in _install_dirs():
        sentences += remove_executables(folder) + remove_loopback(folder, conf_dirs=_install_dirs())
    FOLDERS_FILE.unlink(missing_ok=True)
    return sentences + remove_results(RESULTS)


def retire_configuration(conf_dir: Path) -> list[str]:
    """Rename weavemesh's configuration so that runtimes prefer any other network, and return messages about it.

    The file must remain while there are pods, because containerd cannot delete pods without a configuration. Raises
    UserError if `conf_dir` cannot be written.
    """
    config, retired = conf_dir / _first_existing(CONFIGURATIONS).name, conf_dir / RETIRED
    try:
        if not config.exists():
            return []
        install_file(retired, config.read_bytes(), mode=stat.S_IMODE(config.stat().st_mode))
        config.unlink()
    except OSError as error:
        raise _unwritable(conf_dir, error) from error
    return [f"renamed {config} to {retired.name}, so that runtimes prefer another network"]


def remove_configuration(conf_dir: Path, *, force: bool) -> list[str]:
    """Remove the configuration, so that runtimes stop calling the plugin, and return messages that say what was done.

    Raises UserError if `conf_dir` cannot be written, or if a user has modified the file and `force` is not set.
    """
    plain = _first_existing(CONFIGURATIONS)
    config, retired = conf_dir / plain.name, conf_dir / RETIRED
    try:
        _remove_stale_temp_files(conf_dir)
        if retired.exists():
            retired.unlink()
            return [f"removed {retired}"]
        if not config.exists():
            return []
        if not force and not _is_unmodified(config):
            raise UserError(f"{config} was changed, so nothing was removed", remedy="remove it, or use --force")
        config.unlink()
        return [f"removed {config}"]
    except OSError as error:
        raise _unwritable(conf_dir, error) from error


def remove_executables(bin_dir: Path) -> list[str]:
    """Remove the interface plugin and the IPAM plugin, and return messages that say what was done.

    Raises UserError if `bin_dir` cannot be written.
    """
    sentences = []
    try:
        _remove_stale_temp_files(bin_dir)
        for path in (bin_dir / NAME, bin_dir / IPAM_NAME):
            if path.exists() and MAGIC not in path.read_bytes():
                sentences.append(f"kept {path}, which belongs to other software")
            elif path.exists() or path.is_symlink():
                path.unlink()
                sentences.append(f"removed {path}")
        return sentences
    except OSError as error:
        raise _unwritable(bin_dir, error) from error


def remove_results(folder: Path) -> list[str]:
    """Remove libcni's cached results for the weavemesh network, and return messages that say what was done.

    Call this only when no pod on the node uses weavemesh any longer. libcni leaves behind the entries of pods that were
    deleted after another network had replaced weavemesh. Raises UserError if a file cannot be removed.
    """
    try:
        results = [path for path in folder.glob(f"{NAME}-*") if (_read_object(path) or {}).get("networkName") == NAME]
        for path in results:
            path.unlink(missing_ok=True)
    except OSError as error:
        raise _unwritable(folder, error) from error
    return [f"removed {len(results)} cached results of deleted pods from {folder}"] if results else []


def _read_object(path: Path) -> dict[str, object] | None:
    """Return the JSON object in a file, or None if the file does not contain a JSON object."""
    try:
        content = json.loads(path.read_bytes())
    except ValueError:
        return None
    return content if isinstance(content, dict) else None


def install_file(path: Path, content: bytes, *, mode: int) -> str:
    """Replace a file atomically and durably, and return a message that says what was done."""
    # If only the mode is wrong, replace the file anyway, because chmod would require owning it.
    if path.is_file() and path.lstat().st_mode == stat.S_IFREG | mode and path.read_bytes() == content:
        return f"{path} is up to date"
    done = "replaced" if path.exists() else "installed"
    temporary = path.with_name(_TEMPORARY + secrets.token_hex(4))
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
        with open(descriptor, "wb") as file:
            file.write(content)
            # Set the mode explicitly, because the umask may have cleared some bits.
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    _sync(path.parent)
    return f"{done} {path}"


def _sync(folder: Path) -> None:
    """Flush a directory to disk, so that renames in it are durable."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _remove_stale_temp_files(folder: Path) -> None:
    """Remove the temporary files of a killed installation. Recent files are kept, because they may still be in use."""
    for leftover in folder.glob(f"{_TEMPORARY}*"):
        if leftover.stat().st_mtime < time.time() - _STALE_S:
            leftover.unlink(missing_ok=True)


def _configurations(folder: Path) -> list[Path]:
    return sorted(path for path in folder.iterdir() if path.suffix in (".conf", ".conflist", ".json"))


def _unwritable(folder: Path, error: OSError) -> UserError:
    if error.errno == errno.EROFS:
        return UserError(
            f"{folder} is on a read-only file system",
            remedy=with_node_note(
                "mount it writable, or give the runtime another directory and name it with --bin-dir or --conf-dir",
                "use --cni-bin-dir and --cni-conf-dir of `weavemesh manifest`",
            ),
        )
    if error.errno == errno.EACCES and os.geteuid() == 0 and os.path.isdir(folder) and (owner := folder.stat().st_uid):
        return UserError(
            f"{folder} belongs to user {owner}, and root may not override that here",
            remedy="give the directory to root, or grant the container CAP_DAC_OVERRIDE, as the manifest does",
            code=DISK_UNWRITABLE,
        )
    return unwritable(folder / NAME, error)


def _first_existing(candidates: tuple[Path, ...]) -> Path:
    """Return the first of `candidates` that exists. Raises UserError if none exists."""
    for path in candidates:
        if path.is_file():
            return path
    raise UserError(f"this installation lacks the file {candidates[0]}", remedy="install weavemesh again")
