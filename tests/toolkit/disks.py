"""Gives a machine small disks for its state and run directories, and fills them."""

STATE, RUN, DISK = "/var/lib/weavemesh", "/run/weavemesh", "/run/wm-disk"


def mount_small_disks(machine):
    for folder in (DISK, RUN):
        machine.run("sh", "-c", f"mkdir -p {folder} && mount -t tmpfs -o size=512k,mode=700 wm {folder}")
    machine.run("sh", "-c", f"mkdir -p {DISK}/state {STATE} && mount --bind {DISK}/state {STATE}")


def fill(machine):
    """Also the last block of the log, and whatever was freed since the last call."""
    machine.run("sh", "-c", f"for file in {DISK}/fill {RUN}/agent.log; do yes '' >>$file; done", check=False)


def free(machine):
    machine.run("truncate", "-s0", f"{DISK}/fill", f"{RUN}/agent.log")


def make_read_only(machine, path):
    machine.run("sh", "-c", f"mount --bind {path} {path} && mount -o remount,bind,ro {path}")
