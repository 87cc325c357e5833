"""Tells the story of a small mesh on one machine, and checks each step. Run it as root, with `make demo`.

    cloud A   host1 ─┐                    ┌─ NAT ── host3    cloud B
              host2 ─┴─── the internet ───┴─ NAT ── laptop   at home

Each machine is a set of namespaces, and each container a network namespace. The exit status is 0 only if all steps
work. With --shell, the mesh stays up for a shell and the live map.
"""

import argparse
import re
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from deploy.demo.capture import Capture
from deploy.demo.shell import explore
from deploy.demo.story import Story, expect
from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import Lab, LabError, Machine
from tests.toolkit.nat import PORT, Internet

PAGE = "the top secret order list"
POLICY = "policies: {database: {for: app=db, in: [{from: app=web}, {from: role=admin}]}}"
CURL = "curl -sf -m2 http://db"


def join(story: Story, first: Machine, *others: Machine) -> None:
    story.chapter("Three hosts in two clouds join by invitation. host3 is behind a NAT.")
    story.run(first, "weavemesh up --init", is_quiet=True)
    line = story.run(first, f"weavemesh invite --uses {len(others)}").strip()
    for host in others:
        story.run(host, line, is_quiet=True)
    wait_until_well(first, *others)


def start_container(story: Story, host: Machine, name: str) -> None:
    """As `docker run --network weavemesh $(weavemesh dns-args)` would."""
    host.ip("netns", "add", name)
    host.write_file(f"/etc/netns/{name}/resolv.conf", "nameserver 169.254.1.1\nsearch mesh.internal\n", mode=0o644)
    story.run(host, f"weavemesh attach {name} --label app={name}", is_quiet=True)


def talk(story: Story, internet: Internet, host2: Machine, host3: Machine) -> None:
    story.chapter("Containers find each other by name, and the wire shows only ciphertext.")
    start_container(story, host2, "web")
    start_container(story, host3, "db")
    host3.write_file("/run/www/index.html", f"{PAGE}\n")
    host3.start("ip", "netns", "exec", "db", sys.executable, "-m", "http.server", "-d", "/run/www", "-b", "::", "80")
    outside = Capture(internet.core, internet.leg(host2), story.directory)
    with outside, Capture(host2, "wm0", story.directory) as inside:
        story.run(host2, CURL, container="web", until=PAGE)
    seen = outside.judge(port=PORT, marker=PAGE.encode(), translated=range(65536))
    # The control links began before the capture, which can recognise TLS only from a stream's first byte.
    del seen.plain["TCP stream that is not TLS"]
    expect(inside.markers(PAGE.encode()) > 0, "the text passes through the tunnel")
    expect(seen.wireguard > 0 and seen.is_clean, f"only encrypted packets cross the internet, but there are {seen}")
    story.remark(f"tcpdump between the clouds saw {seen.wireguard} WireGuard packets, and none contains this text.")


def restrict(story: Story, host1: Machine, host2: Machine, host3: Machine) -> None:
    story.chapter("One signed file reaches all hosts. It admits only web and administrators to db.")
    host1.write_file(str(story.home / "mesh.yaml"), f"{POLICY}\n")
    story.run(host1, "cat mesh.yaml && weavemesh apply mesh.yaml")
    start_container(story, host2, "tool")
    story.run(host3, "weavemesh why tool db tcp/80 | grep ingress", until="ingress is denied")
    story.run(host2, f"{CURL} || echo denied", container="tool", until="denied")
    expect("denied by database" in host3.weavemesh("flows", "--dropped").stdout, "the policy has dropped the packets")


def add_laptop(story: Story, host2: Machine, laptop: Machine) -> None:
    story.chapter("A laptop joins with stock WireGuard.")
    story.run(host2, "weavemesh device add laptop --label role=admin >mesh.conf")
    # wg-quick needs resolvconf for the line `DNS`. Installing that would change the real host, so we stand in.
    config = host2.run("cat", str(story.home / "mesh.conf")).stdout
    dns = re.search(r"^DNS = (\S+), (\S+)\n", config, re.MULTILINE)
    assert dns is not None
    laptop.write_file(str(story.home / "mesh.conf"), config.replace(dns[0], ""))
    laptop.run("rm", "-f", "/etc/resolv.conf")
    laptop.write_file("/etc/resolv.conf", f"nameserver {dns[1]}\nsearch {dns[2]}\n", mode=0o644)
    story.run(laptop, "wg-quick up ./mesh.conf", is_quiet=True)
    story.run(laptop, CURL, until=PAGE)


def lose_first_host(story: Story, lab: Lab, host1: Machine, host2: Machine) -> None:
    story.chapter("The first host loses power. There is no server, so the rest goes on.")
    lab.power_off(host1)
    story.run(host2, "weavemesh status | grep -A5 ^HOST", until="unreachable")
    story.run(host2, CURL, container="web", until=PAGE)


def tell(lab: Lab, directory: Path) -> list[Machine]:
    """Returns the machines that still run."""
    internet = Internet(lab)
    host1, host2 = internet.public("host1"), internet.public("host2")
    host3, laptop = internet.behind("host3", "port-restricted"), internet.behind("laptop", "port-restricted")
    story = Story(directory, machines=(host1, host2, host3, laptop))
    join(story, host1, host2, host3)
    talk(story, internet, host2, host3)
    restrict(story, host1, host2, host3)
    add_laptop(story, host2, laptop)
    lose_first_host(story, lab, host1, host2)
    return [host2, host3, laptop]


def main() -> int:
    parser = argparse.ArgumentParser(description="Show weavemesh in network namespaces.")
    parser.add_argument("--shell", action="store_true", help="then keep the mesh up for a shell and the live map")
    wants_shell = parser.parse_args().shell
    try:
        with Lab() as lab, tempfile.TemporaryDirectory(prefix="wm-demo-") as directory:
            machines = tell(lab, Path(directory))
            if wants_shell:
                explore(machines, Path(directory))
            else:
                print("\nAll of this really ran. `make demo-shell` keeps it up for your commands and the live map.")
    except LabError as error:
        print(f"\nThe demo failed: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
