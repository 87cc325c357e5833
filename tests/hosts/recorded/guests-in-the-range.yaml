links:
- index=1 name=lo mtu=65536 up=1 has_carrier=1
- index=2 name=eth0 kind=veth mtu=1500 up=1 has_carrier=1
- index=3 name=veth0 kind=veth mtu=1500 up=1 has_carrier=1 master=6
- index=4 name=wm0 kind=tun mtu=1420 up=1 has_carrier=1
- index=5 name=wmva8f4f801f0 kind=veth mtu=1420 up=1 has_carrier=1
- index=6 name=lxdbr0 kind=bridge mtu=1500 up=1 has_carrier=1
addresses:
- index=1 address=127.0.0.1/8 scope=254
- index=2 address=192.0.2.10/24
- index=4 address=10.47.240.0/32
- index=6 address=10.45.7.1/24
- index=1 address=::1/128 scope=254
- index=2 address=fe80::ecf8:cbff:fe76:7b59/64 scope=253
- index=3 address=fe80::a075:10ff:feb3:8475/64 scope=253
- index=4 address=fd9c:d8b2:54e4::a2f:f000/128
- index=6 address=fe80::685e:ecff:fe34:1228/64 scope=253
routes:
- destination=10.44.0.0/15 table=6783 index=4 source=10.47.240.0 protocol=87
- destination=0.0.0.0/0 table=6784 index=2 protocol=87 gateway=192.0.2.1
- destination=10.45.7.0/24 table=6784 index=6 source=10.45.7.1 protocol=87
- destination=10.47.240.1/32 table=6785 index=5 protocol=87
- destination=0.0.0.0/0 table=254 index=2 protocol=3 gateway=192.0.2.1
- destination=10.32.0.0/13 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.40.0.0/14 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.44.0.0/15 table=254 index=4 source=10.47.240.0 metric=2048 protocol=87
- destination=10.45.7.0/24 table=254 index=6 source=10.45.7.1 protocol=2
- destination=10.46.0.0/16 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.47.0.0/17 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.47.128.0/18 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.47.192.0/19 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.47.224.0/20 table=254 index=4 source=10.47.240.0 protocol=87
- destination=10.47.240.1/32 table=254 index=5 protocol=87
- destination=192.0.2.0/24 table=254 index=2 source=192.0.2.10 protocol=2
- destination=fd9c:d8b2:54e4::a20:0/109 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000 metric=1024
  protocol=87
- destination=fd9c:d8b2:54e4::a28:0/110 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000 metric=1024
  protocol=87
- destination=fd9c:d8b2:54e4::a2c:0/111 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000 metric=1024
  protocol=87
- destination=fd9c:d8b2:54e4::a2e:0/112 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000 metric=1024
  protocol=87
- destination=fd9c:d8b2:54e4::a2f:0/113 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000 metric=1024
  protocol=87
- destination=fd9c:d8b2:54e4::a2f:8000/114 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000
  metric=1024 protocol=87
- destination=fd9c:d8b2:54e4::a2f:c000/115 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000
  metric=1024 protocol=87
- destination=fd9c:d8b2:54e4::a2f:e000/116 table=254 index=4 source=fd9c:d8b2:54e4::a2f:f000
  metric=1024 protocol=87
- destination=fd9c:d8b2:54e4::a2f:f000/128 table=254 index=4 metric=256 protocol=2
- destination=fd9c:d8b2:54e4::a2f:f001/128 table=254 index=5 metric=1024 protocol=87
- destination=fe80::/64 table=254 index=2 metric=256 protocol=2
- destination=fe80::/64 table=254 index=3 metric=256 protocol=2
- destination=fe80::/64 table=254 index=6 metric=256 protocol=2
rules:
- version=4 table=255 action=1
- version=4 priority=32761 table=6785 action=1 source=192.0.2.10/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=10.45.7.1/32 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=10.45.7.1/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=192.0.2.10/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=0.0.0.0/32 destination=10.32.0.0/12
  selectors=16:00002000,22:11,23:44004400,24:43004300 is_ours=1
- version=4 priority=32763 table=255 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=32764 table=6783 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=32766 table=254 action=1
- version=4 priority=32767 table=253 action=1
- version=4 priority=678300000 goto=678399999 action=1 is_ours=1
- version=4 priority=678300001 table=6784 action=1 is_ours=1
- version=4 priority=678300002 table=253 action=1 selectors=3:6c6f00 is_ours=1
- version=4 priority=678399999 table=254 action=1 is_ours=1
- version=6 table=255 action=1
- version=6 priority=32766 table=254 action=1
containers:
- name=veth0 address=10.45.7.2
- name=veth0 address=fe80::a0d0:58ff:fe21:4e56
sources:
- 192.0.2.10
plans:
  advertised: 192.0.2.10 10.45.7.1
  on LANs: 192.0.2.10/24 10.45.7.1/24
  MTU: 1500
  CNI bridges: ''
  not the internet: 192.0.2.0/24
  transit:
    closed for IPv4: eth0
    closed for IPv6: eth0 veth0
    bridges: ''
  first start:
    addresses: 192.0.2.10%eth0 10.45.7.1%lxdbr0
    routes:
    - 10.45.7.0/24 on lxdbr0
    - 192.0.2.0/24 on eth0
    routers: 192.0.2.1
    bridges: 10.45.7.1%lxdbr0
  routes:
    172.20.0.0/24:
    - (routed=(network=172.20.0.0/24 role=client prefixes=[172.20.0.0/24]))
    - (routed=(network=172.20.0.0/24 role=gateway))
    - (interfaces=[eth0] subnets=[192.0.2.0/24] routers=[192.0.2.0/24])
  overlap:
    bypass: (addresses=[10.45.7.1 192.0.2.10] servers=[(address=10.32.0.0/12 protocol=udp port=67
      source_port=68)] ssh_ports=[22] client_networks=[10.45.7.0/24 172.20.0.0/24])
    rules:
    - '32761: from 10.45.7.1 lookup 6785 proto 87'
    - '32761: from 192.0.2.10 lookup 6785 proto 87'
    - '32762: from 0.0.0.0 to 10.32.0.0/12 fwmark 0/0x200000 ipproto udp sport 68 dport 67 goto
      678300001 proto 87'
    - '32762: from 10.45.7.1 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 10.45.7.1 to 172.20.0.0/24 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 192.0.2.10 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 192.0.2.10 to 172.20.0.0/24 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32763: from all to 10.32.0.0/12 lookup local proto 87'
    - '32764: from all lookup 6786 proto 87'
    - '32764: from all to 10.32.0.0/12 lookup 6783 proto 87'
    - '678300000: from all goto 678399999 proto 87'
    - '678300001: from all lookup 6784 proto 87'
    - '678300002: from all iif lo lookup default proto 87'
    - '678399999: from all lookup main proto 87'
    routes:
    - default via 192.0.2.1 dev eth0 table 6784 proto 87 onlink
    - 10.45.7.0/24 dev lxdbr0 table 6784 proto 87 scope link src 10.45.7.1
    - 10.47.240.1 dev wmva8f4f801f0 table 6785 proto 87 scope link
    overlapping:
    - 10.45.7.0/24 on lxdbr0
    shadowed: 10.45.7.0/24
    colliding:
      10.45.7.1: this host's address on lxdbr0
