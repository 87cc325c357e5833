"""`weavemesh cni` installs or removes the CNI plugin for container runtimes."""

from pathlib import Path

import click

from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.parameters import (
    bin_dir_option,
    conf_dir_option,
)
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.containers.cni import installation

_force_option = click.option("--force", is_flag=True, help="replace or remove also a configuration that was changed")


@click.group(cls=Group)
def cni() -> None:
    """Install or remove the CNI plugin for container runtimes."""


@cni.command(example="cni install")
@bin_dir_option
@conf_dir_option
@_force_option
def install(*, bin_dir: str, conf_dir: str, force: bool) -> Result:
    """Install the CNI executables and configuration.

    This command is idempotent. A modified configuration is kept unless you pass --force.
    """
    # Fail before installing anything if the CNI configuration file that ships with weavemesh is missing.
    installation.check_complete()
    chain, notes = installation.chained_plugins(Path(bin_dir))
    done = installation.install_executables(Path(bin_dir))
    done += installation.install_loopback(Path(bin_dir))
    done += installation.install_configuration(Path(conf_dir), force=force, chain=chain)
    installation.record_install_dirs(Path(bin_dir), Path(conf_dir))
    return sentences(done, notes=notes)


@cni.command(example="cni uninstall")
@bin_dir_option
@conf_dir_option
@_force_option
def uninstall(*, bin_dir: str, conf_dir: str, force: bool) -> Result:
    """Remove the CNI executables and configuration.

    Delete all pods first: container runtimes cannot delete them without the CNI executable.
    """
    # Remove the configuration first, so that runtimes stop calling the plugin.
    done = installation.remove_configuration(Path(conf_dir), force=force)
    done += installation.remove_executables(Path(bin_dir))
    done += installation.remove_loopback(Path(bin_dir), conf_dirs=[Path(conf_dir)])
    return sentences(done or ["weavemesh was not installed there"])
