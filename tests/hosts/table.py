"""Ordinary hosts. To add one, add a row; `model.py` explains the fields."""

from tests.hosts.model import GATEWAY, HOST, LAN, NTP, Box, Conflict, Event, Flow, Host, Login, Lookup, ssh_from
from tests.toolkit import current_firewalld

DATABASE = Box("database", "192.168.7.2/24", "eth1", gateway="192.168.7.1")
PRIVATE_NETWORK = "ip address add 192.168.7.1/24 dev eth1; ip link set eth1 up"
THROUGH_THE_HOST = Flow("neighbour", "database"), Flow("database", "neighbour")

UFW = "ufw allow 22/tcp; ufw allow 6783; ufw --force enable"
COMPANY = Box("intranet", "10.1.0.80"), Box("wiki", "10.44.0.80")

# Neither uplink reaches the clients of the other, so a reply on the wrong one is lost, as where providers filter.
SECOND_UPLINK = (
    Box("modem", "192.168.8.1/24", "eth1", host_address="192.168.8.2"),
    Box("visitor", "198.18.0.9", "modem", host_address="192.168.8.2"),
)

# Like NordVPN's client, this one adds a rule only if it finds no such rule.
VPN_INTERFACE = "wg-quick up /run/vpn0.conf; ip route add default dev vpn0 table 205"
VPN_RULES = """
    ip rule | grep -q 'not from all fwmark 0xe1f1 lookup 205' || ip rule add not fwmark 0xe1f1 lookup 205
    ip rule | grep -q 'lookup main suppress_prefixlength 0' || ip rule add lookup main suppress_prefixlength 0
"""
NO_VPN_RULES = "ip rule del lookup main suppress_prefixlength 0; ip rule del not fwmark 0xe1f1 lookup 205"

SAVE_AND_FLUSH = "nft list ruleset >/run/saved.nft; nft flush ruleset"
WAIT_FOR_REPAIR = """
    saved=$(grep -c '^table .* weavemesh' /run/saved.nft)
    timeout 60 sh -c "until [ \\$(nft list tables | grep -c weavemesh) -ge $saved ]; do sleep 0.1; done"
"""


def wireguard_server(*, client_routes):
    """Return the router's script for a VPN, which leaves the host's file at $SHARED/wg0.conf."""
    return f"""
        cd $SHARED; umask 077
        for end in client server; do wg genkey >$end.key; wg pubkey <$end.key >$end.pub; done
        printf '%s\\n' '[Interface]' "PrivateKey=$(cat server.key)" Address=172.31.0.1/24 ListenPort=51820 \\
            '[Peer]' "PublicKey=$(cat client.pub)" AllowedIPs=172.31.0.2,192.168.7.0/24 >server.conf
        printf '%s\\n' '[Interface]' "PrivateKey=$(cat client.key)" Address=172.31.0.2/32 \\
            '[Peer]' "PublicKey=$(cat server.pub)" AllowedIPs={client_routes} Endpoint=203.0.113.1:51820 \\
            PersistentKeepalive=25 >wg0.conf
        wg-quick up ./server.conf
    """


def uplinks_by_connection_mark(name, *, fwmark, conflict=None):
    """Return a host that answers over the uplink on which a connection has arrived, by the usual recipe."""
    return Host(
        name,
        boxes=SECOND_UPLINK,
        trait=f"""
            ip address add 192.168.8.2/24 dev eth1; ip link set eth1 up
            ip route add default via 192.168.8.1 table 200; ip rule add fwmark {fwmark} table 200
            iptables -t mangle -A PREROUTING -i eth1 -m conntrack --ctstate NEW -j CONNMARK --set-mark 2
            iptables -t mangle -A PREROUTING ! -i eth1 -j CONNMARK --restore-mark
            iptables -t mangle -A OUTPUT -j CONNMARK --restore-mark
        """,
        works=(*ssh_from("visitor"), Flow("visitor", "host")),
        tries_roles=True,
        visitors=("visitor",),
        conflict=conflict,
    )


HOSTS = (
    Host(
        "plain",
        works=(Flow("operator", "host"), Flow("operator", "host", "udp")),
        closed=(Flow("neighbour", "web"),),
        tries_roles=True,
        without=("changes",),
    ),
    # Hosts whose networks overlap the mesh's range.
    Host(
        "peered-vpc",
        boxes=(
            Box("operator", "10.40.1.2"),
            Box("vpc-resolver", "10.33.0.53", serves_dns=True),
            Box("clock", "10.33.0.123"),
        ),
        trait="""
            echo nameserver 10.33.0.53 >/etc/resolv.conf
            printf '[Time]\\nNTP=10.33.0.123\\n' >/etc/systemd/timesyncd.conf
        """,
        may_lose=(NTP,),
    ),
    Host(
        # The gateway, the resolver and the host have the addresses that the first containers would get.
        "inside-vpc",
        address="10.40.0.4",
        gateway="10.40.0.1",
        boxes=(
            Box("vpc-resolver", "10.40.0.2/24", LAN, serves_dns=True),
            Box("neighbour", "10.40.0.20/24", LAN, gateway="10.40.0.4"),
            Box("operator", "10.40.1.2"),
            Box("clock", "10.40.0.123/24", LAN),
        ),
        router="ip address add 10.40.0.1/24 dev lan",
        trait="""
            ip -4 address flush dev eth0
            ip address add 10.40.0.4/24 dev eth0
            ip route add default via 10.40.0.1 dev eth0
            echo nameserver 10.40.0.2 >/etc/resolv.conf
            printf '[Time]\\nNTP=10.40.0.123\\n' >/etc/systemd/timesyncd.conf
        """,
        works=(Flow("neighbour", "host"),),
        may_lose=(NTP,),
    ),
    Host(
        # The host has a /32, as on Google Cloud, and a routing table for its address, as on Amazon Linux.
        "vpc-with-source-routing",
        address="10.40.0.4",
        gateway="10.40.0.1",
        boxes=(Box("neighbour", "10.40.0.20"), Box("operator", "10.40.1.2")),
        router="ip address add 10.40.0.1/32 dev lan; ip route add 10.40.0.4 dev lan src 10.40.0.1",
        trait="""
            ip -4 address flush dev eth0
            ip address add 10.40.0.4/32 dev eth0
            for table in main 10000; do
                ip route add 10.40.0.1 dev eth0 table $table
                ip route add default via 10.40.0.1 dev eth0 table $table
            done
            ip rule add pref 10000 from 10.40.0.4 lookup 10000
        """,
    ),
    Host(
        "ufw-in-vpc",
        needs=("ufw",),
        boxes=(Box("operator", "10.40.1.2"), Box("vpc-resolver", "10.33.0.53", serves_dns=True)),
        trait=f"{UFW}; echo nameserver 10.33.0.53 >/etc/resolv.conf",
        closed=(Flow("operator", "host"),),
    ),
    Host(
        # dnsmasq stands in for systemd-resolved, and has its address and its file.
        "stub-resolver-in-vpc",
        boxes=(Box("vpc-resolver", "10.33.0.53", serves_dns=True),),
        trait="""
            mkdir -p /run/systemd/resolve; echo nameserver 10.33.0.53 >/run/systemd/resolve/resolv.conf
            dnsmasq --conf-file=/dev/null --resolv-file=/run/systemd/resolve/resolv.conf --cache-size=0 \\
                --bind-interfaces --listen-address=127.0.0.53
            echo nameserver 127.0.0.53 >/etc/resolv.conf
        """,
    ),
    Host(
        # LXD picks a random part of 10.0.0.0/8.
        "guests-in-the-range",
        boxes=(Box("guest", "10.45.7.2/24", "veth0", gateway="10.45.7.1", host_address="10.45.7.1"),),
        trait="""
            ip link add lxdbr0 up type bridge
            ip address add 10.45.7.1/24 dev lxdbr0
            ip link set veth0 up master lxdbr0
            iptables -t nat -A POSTROUTING -s 10.45.7.0/24 ! -d 10.45.7.0/24 -j MASQUERADE
            sysctl -qw net.ipv4.ip_forward=1
        """,
        may_refuse=True,
        works=ssh_from("guest"),
        may_lose=(Flow("guest", "web"), Flow("host", "guest")),
    ),
    Host(
        "droplet",
        boxes=(Box("floating-ip", "10.47.0.1/16", LAN, host_address="10.47.0.5"),),
        trait="ip address add 10.47.0.5/16 dev eth0",
        works=(*ssh_from("floating-ip"), Flow("floating-ip", "host")),
    ),
    Host(
        "company-vpn",
        boxes=COMPANY,
        router="ip address add 192.0.2.2/24 dev lan",
        trait="ip route add 10.0.0.0/8 via 192.0.2.2",
        works=(Flow("host", "intranet"), *ssh_from("wiki")),
        may_lose=(Flow("host", "wiki"),),
    ),
    Host(
        # These are Tailscale's rules. They come before the main table, which has the mesh's routes.
        "vpn-in-own-table",
        boxes=COMPANY,
        router="ip address add 192.0.2.2/24 dev lan",
        trait="""
            ip route add 10.0.0.0/8 via 192.0.2.2 table 52
            ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
            ip rule add pref 5230 fwmark 0x80000/0xff0000 lookup default
            ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
            ip rule add pref 5270 lookup 52
        """,
        works=(Flow("host", "intranet"), *ssh_from("wiki")),
        may_lose=(Flow("host", "wiki"),),
    ),
    Host(
        "laptop-with-wireguard-vpn",
        needs=("wg-quick", "wireguard-go"),
        boxes=(*COMPANY, Box("company-resolver", "10.33.0.53", serves_dns=True)),
        router=wireguard_server(client_routes="10.0.0.0/8"),
        follows_agent=True,
        trait="wg-quick up $SHARED/wg0.conf; echo nameserver 10.33.0.53 >/etc/resolv.conf",
        works=(Flow("host", "intranet"),),
        may_lose=(Flow("host", "wiki"),),
    ),
    Host(
        "strict-rp-filter-in-vpc",
        boxes=(Box("operator", "10.40.1.2"), Box("vpc-resolver", "10.33.0.53", serves_dns=True)),
        trait="""
            sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1
            echo nameserver 10.33.0.53 >/etc/resolv.conf
        """,
    ),
    # Hosts near a network that the mesh routes.
    Host(
        "behind-bastion",
        routed="172.20.0.0/24",
        boxes=(Box("bastion", "172.20.0.9"),),
        works=(*ssh_from("bastion"), Flow("bastion", "host")),
        without=("changes",),
    ),
    Host(
        "hypervisor",
        routed="172.20.0.0/24",
        boxes=(Box("guest1", "172.20.0.11/24", "tap1"), Box("guest2", "172.20.0.12/24", "tap2")),
        trait="""
            sysctl -qw net.bridge.bridge-nf-call-iptables=1
            ip link add br0 up type bridge
            for tap in tap1 tap2; do ip link set $tap up master br0; done
        """,
        works=(Flow("guest1", "guest2"), Flow("guest2", "guest1", "udp")),
    ),
    # Hosts that forward, and hosts that must not.
    Host(
        "private-network",
        boxes=(
            DATABASE,
            Box("neighbour6", "2001:db8::20/64", LAN, gateway="2001:db8::10"),
            Box("database6", "fd07::2/64", "eth2", gateway="fd07::1"),
        ),
        trait=f"""
            {PRIVATE_NETWORK}
            ip address add 2001:db8::10/64 dev eth0 nodad
            ip link set eth2 up; ip address add fd07::1/64 dev eth2 nodad
        """,
        works=(Flow("host", "database"), Flow("host", "database6")),
        closed=(*THROUGH_THE_HOST, Flow("neighbour6", "database6")),
    ),
    Host(
        "vpn-after-the-agent",
        needs=("wg-quick", "wireguard-go"),
        boxes=(Box("intranet", "10.1.0.80"), DATABASE),
        router=wireguard_server(client_routes="10.1.0.0/16"),
        setup=PRIVATE_NETWORK,
        follows_agent=True,
        trait="wg-quick up $SHARED/wg0.conf",
        works=(Flow("host", "intranet"),),
        closed=(Flow("intranet", "database"), Flow("database", "intranet")),
    ),
    Host(
        # systemd-nspawn and Firecracker connect a guest like this, and a VPN server its clients.
        "masquerading-without-a-bridge",
        follows_agent=True,
        trait="""
            ip netns add app
            ip link add ve-app up type veth peer name eth0 netns app
            ip address add 172.30.0.1/24 dev ve-app
            ip -n app address add 172.30.0.2/24 dev eth0; ip -n app link set eth0 up
            ip -n app route add default via 172.30.0.1
            iptables -t nat -A POSTROUTING -s 172.30.0.0/24 -o eth0 -j MASQUERADE
            sysctl -qw net.ipv4.ip_forward=1
        """,
        works=(Flow("app", "web"), Flow("app", "web", "udp")),
    ),
    Host(
        "router",
        boxes=(DATABASE,),
        trait=f"""
            {PRIVATE_NETWORK}
            echo net.ipv4.ip_forward=1 >/etc/sysctl.d/router.conf
            sysctl -qp /etc/sysctl.d/router.conf
        """,
        works=THROUGH_THE_HOST,
    ),
    Host(
        "router-by-script",
        boxes=(DATABASE,),
        trait=f"{PRIVATE_NETWORK}; sysctl -qw net.ipv4.ip_forward=1",
        works=THROUGH_THE_HOST,
        # Nobody can notice that a script enables forwarding while it is on.
        without=("changes",),
    ),
    # Hosts with containers and guests of their own.
    Host(
        # Docker has run once and never starts again. The rules are like those of netavark's nftables driver.
        "podman-beside-unused-docker",
        needs=("dockerd",),
        setup="mkdir -p /var/lib/docker/network/files",
        boxes=(Box("app", "10.88.0.2/16", "veth0", gateway="10.88.0.1"),),
        follows_agent=True,
        trait="""
            ip link add podman0 up type bridge
            ip address add 10.88.0.1/16 dev podman0
            ip link set veth0 up master podman0
            sysctl -qw net.ipv4.ip_forward=1
            nft 'table inet netavark {
                chain FORWARD {
                    type filter hook forward priority filter
                    ct state invalid drop
                    ip daddr 10.88.0.0/16 ct state established,related accept
                    ip saddr 10.88.0.0/16 accept
                }
                chain PREROUTING {
                    type nat hook prerouting priority dstnat
                    fib daddr type local tcp dport 8080 dnat ip to 10.88.0.2
                }
                chain POSTROUTING {
                    type nat hook postrouting priority srcnat
                    ip saddr 10.88.0.0/16 ip daddr != 10.88.0.0/16 masquerade
                }
            }'
        """,
        works=(Flow("app", "web"), Flow("host", "app"), Flow("operator", "app", port=8080, at=HOST)),
    ),
    Host(
        # The rules are like those of libvirt's default network.
        "guests-behind-nat",
        boxes=(Box("guest", "192.168.122.2/24", "vnet0", gateway="192.168.122.1"),),
        follows_agent=True,
        trait="""
            ip link add virbr0 up type bridge
            iptables -A FORWARD -d 192.168.122.0/24 -o virbr0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
            iptables -A FORWARD -s 192.168.122.0/24 -i virbr0 -j ACCEPT
            iptables -A FORWARD -o virbr0 -j REJECT
            iptables -t nat -A POSTROUTING -s 192.168.122.0/24 ! -d 192.168.122.0/24 -j MASQUERADE
            ip address add 192.168.122.1/24 dev virbr0
            ip link set vnet0 up master virbr0
            sysctl -qw net.ipv4.ip_forward=1
        """,
        works=(Flow("guest", "web"), Flow("host", "guest")),
        closed=(Flow("neighbour", "guest"),),
    ),
    Host(
        "docker",
        needs=("dockerd",),
        boxes=(DATABASE,),
        setup=PRIVATE_NETWORK,
        follows_agent=True,
        trait="""
            dockerd --data-root /run/docker-data --storage-driver vfs --cgroup-parent /$CGROUP >/run/dockerd.log 2>&1 &
            until docker import $SHARED/image.tar box; do sleep 0.5; done
            docker run -d --name app -p 8080:8080 box sleep 100000
            ip netns attach app $(docker inspect -f '{{.State.Pid}}' app)
        """,
        works=(Flow("app", "web"), Flow("operator", "app", port=8080, at=HOST)),
        closed=(*THROUGH_THE_HOST, Flow("neighbour", "app", at="172.17.0.2")),
    ),
    # Firewalls, uplinks and name servers.
    Host(
        "ufw",
        needs=("ufw",),
        boxes=(DATABASE,),
        setup=PRIVATE_NETWORK,
        trait=UFW,
        works=(Flow("host", "database"),),
        closed=(*THROUGH_THE_HOST, Flow("neighbour", "host"), Flow("operator", "host")),
    ),
    Host(
        # The file begins with a flush, as Debian's does.
        "nftables-firewall",
        boxes=(DATABASE,),
        setup=PRIVATE_NETWORK,
        trait="""
            nft 'flush ruleset
            table inet filter {
                chain input {
                    type filter hook input priority filter; policy drop
                    ct state established,related accept
                    iifname lo accept; iifname "wm*" accept; meta l4proto ipv6-icmp accept
                    tcp dport { 22, 6783 } accept; udp dport 6783 accept
                }
                chain forward {
                    type filter hook forward priority filter; policy drop
                    iifname "wm*" accept; oifname "wm*" accept
                }
            }'
        """,
        works=(Flow("host", "database"),),
        closed=(*THROUGH_THE_HOST, Flow("neighbour", "host"), Flow("operator", "host")),
    ),
    Host(
        # A VPN client's network lock does this, and so does a script with a rollback.
        "script-that-restores-the-ruleset",
        trait="""
            nft 'table inet filter {
                chain input {
                    type filter hook input priority filter; policy drop
                    ct state established,related accept
                    iifname lo accept; iifname "wm*" accept; meta l4proto ipv6-icmp accept
                    tcp dport { 22, 6783 } accept; udp dport { 6783, 6787, 26783-26910 } accept
                }
            }'
        """,
        events=(
            Event("restore at once", f"{SAVE_AND_FLUSH}; nft -f /run/saved.nft"),
            Event("restore after the repair", f"{SAVE_AND_FLUSH}; {WAIT_FOR_REPAIR} nft -f /run/saved.nft"),
        ),
        closed=(Flow("neighbour", "host"), Flow("operator", "host")),
        tries_roles=True,
    ),
    Host(
        "firewalld-2",
        install=current_firewalld.install_firewalld,
        boxes=(DATABASE,),
        setup=PRIVATE_NETWORK,
        trait=f"""
            firewall-offline-cmd --zone=public --add-interface=eth0
            firewall-offline-cmd --port=6783:tcp --port=6783:udp --port=6787:udp --port=26783-26910:udp
            {current_firewalld.START}
        """,
        events=(Event("reload", "firewall-cmd --reload"),),
        works=(Flow("host", "database"),),
        closed=(*THROUGH_THE_HOST, Flow("neighbour", "host"), Flow("operator", "host")),
        # firewalld owns its table, so a flush would leave it.
        opening="firewall-cmd --set-default-zone=trusted; firewall-cmd --zone=trusted --change-interface=eth0",
        tries_roles=True,
    ),
    Host(
        # Only packets in the VPN reach `web`, and only packets beside it reach `eavesdropper`.
        "vpn-that-reconnects",
        needs=("wg-quick", "wireguard-go"),
        boxes=(Box("operator", "198.51.100.7", host_address="172.31.0.2"), Box("eavesdropper", "198.51.100.66")),
        router=f"""
            {wireguard_server(client_routes="0.0.0.0/0")}
            nft 'table ip wm_vpn {{ chain forward {{
                type filter hook forward priority filter
                iifname lan oifname to-web drop; iifname server oifname to-eavesdropper drop; }}; }}'
        """,
        trait=f"""
            sed '/^Address/a Table=off\\nFwMark=0xe1f1' $SHARED/wg0.conf >/run/vpn0.conf
            {VPN_INTERFACE}; {VPN_RULES}
        """,
        events=(Event("reconnection", f"wg-quick down /run/vpn0.conf; {VPN_INTERFACE}; {NO_VPN_RULES}; {VPN_RULES}"),),
        closed=(Flow("host", "eavesdropper"),),
        opening=NO_VPN_RULES,
        tries_roles=True,
    ),
    Host(
        "wg-quick-full-tunnel",
        needs=("wg-quick", "wireguard-go"),
        boxes=(Box("operator", "198.51.100.7", host_address="172.31.0.2"),),
        router=wireguard_server(client_routes="0.0.0.0/0"),
        trait="wg-quick up $SHARED/wg0.conf",
        works=(Flow("host", "router", at="172.31.0.1"),),
    ),
    Host(
        "router-advertisements",
        boxes=(Box("web6", "2001:db8:1::80"),),
        router="""
            ip address add 2001:db8::1/64 dev lan nodad
            dnsmasq --conf-file=/dev/null --port=0 --leasefile-ro --enable-ra --dhcp-range=2001:db8::,ra-only \\
                --ra-param=lan,4
        """,
        setup="sysctl -qw net.ipv6.conf.eth0.disable_ipv6=1",
        trait="sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0",
        works=(Flow("host", "web6"),),
    ),
    Host(
        "two-uplinks-with-strict-rp-filter",
        boxes=(
            *SECOND_UPLINK,
            Box("admin1", "10.40.1.2", is_hidden=True),
            Box("admin2", "10.40.2.2", "modem", host_address="192.168.8.2", is_hidden=True),
        ),
        trait=f"""
            sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1
            ip address add 192.168.8.2/24 dev eth1; ip link set eth1 up
            ip route add default via 192.168.8.1 metric 200
            ip route add default via 192.168.8.1 table 200; ip rule add from 192.168.8.2 table 200
            ip route add 192.0.2.0/24 dev eth0 table 100
            ip route add default via {GATEWAY} table 100; ip rule add from {HOST} table 100
        """,
        works=(*ssh_from("modem"), *ssh_from("visitor"), Login("admin1"), Login("admin2")),
        closed=(Flow("neighbour", "modem"),),
        tries_roles=True,
    ),
    uplinks_by_connection_mark(
        "two-uplinks-by-connection-mark",
        fwmark="2",
        conflict=Conflict(
            "mark-conflict",
            cause="fwmark 0x2",
            advice="fwmark 0x2/0xffffff",
            fix="ip rule del fwmark 2 table 200; ip rule add fwmark 0x2/0xffffff table 200",
        ),
    ),
    uplinks_by_connection_mark("two-uplinks-by-masked-mark", fwmark="2/0xff"),
    Host(
        # Like Pi-hole, it listens at port 53 of all addresses.
        "name-server-of-the-lan",
        trait="""
            dnsmasq --conf-file=/dev/null --no-resolv --server=198.51.100.53 --cache-size=0
            echo nameserver 127.0.0.1 >/etc/resolv.conf
        """,
        works=(Lookup("neighbour"),),
    ),
    Host(
        "dead-name-server",
        router="ip route add blackhole 198.51.100.54",
        trait="printf 'nameserver 198.51.100.54\\nnameserver 198.51.100.53\\n' >/etc/resolv.conf",
    ),
)
