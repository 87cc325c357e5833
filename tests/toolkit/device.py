"""Acts as the user of a laptop."""

import re
import subprocess

FILE = "/run/wmlaptop.conf"


def bring_up_device(machine, config):
    machine.write_file(FILE, config)
    machine.run("setsid", "-w", "sh", "-c", f"wg-quick up {FILE} >/run/wg.log 2>&1 || ! cat /run/wg.log")


def scan(screen, folder):
    """Read a QR code of half blocks, white on black, with zbar."""
    lines = re.findall(r"\x1b\[97;40m(.*)\x1b\[0m", screen)
    rows = [bytes(255 * (cell in lit) for cell in line for _ in range(4)) for line in lines for lit in ("█▀", "█▄")]
    picture = folder / "code.pgm"
    picture.write_bytes(b"P5 %d %d 255\n" % (len(rows[0]), 4 * len(rows)) + b"".join(4 * row for row in rows))
    assert len(lines[0]) <= 80
    return subprocess.run(["zbarimg", "-q", "--raw", picture], capture_output=True, text=True, check=True).stdout
