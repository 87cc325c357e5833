links:
- index=1 name=lo mtu=65536 up=1 has_carrier=1
- index=2 name=eth0 kind=veth mtu=1500 up=1 has_carrier=1
- index=3 name=wm0 kind=tun mtu=1420 up=1 has_carrier=1
- index=4 name=wmva8f4f801f0 kind=veth mtu=1420 up=1 has_carrier=1
addresses:
- index=1 address=127.0.0.1/8 scope=254
- index=2 address=10.40.0.4/32
- index=3 address=10.47.240.0/32
- index=1 address=::1/128 scope=254
- index=2 address=fe80::2002:a2ff:fe4f:a9aa/64 scope=253
- index=3 address=fd36:7b37:953a::a2f:f000/128
routes:
- destination=0.0.0.0/0 table=10000 index=2 protocol=3 gateway=10.40.0.1
- destination=10.40.0.1/32 table=10000 index=2 protocol=3
- destination=10.40.0.0/14 table=6783 index=3 source=10.47.240.0 protocol=87
- destination=0.0.0.0/0 table=6784 index=2 protocol=87 gateway=10.40.0.1
- destination=10.40.0.1/32 table=6784 index=2 protocol=87
- destination=10.47.240.1/32 table=6785 index=4 protocol=87
- destination=0.0.0.0/0 table=254 index=2 protocol=3 gateway=10.40.0.1
- destination=10.32.0.0/13 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.40.0.0/14 table=254 index=3 source=10.47.240.0 metric=2048 protocol=87
- destination=10.40.0.1/32 table=254 index=2 protocol=3
- destination=10.44.0.0/15 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.46.0.0/16 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.0.0/17 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.128.0/18 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.192.0/19 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.224.0/20 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.240.1/32 table=254 index=4 protocol=87
- destination=fd36:7b37:953a::a20:0/109 table=254 index=3 source=fd36:7b37:953a::a2f:f000 metric=1024
  protocol=87
- destination=fd36:7b37:953a::a28:0/110 table=254 index=3 source=fd36:7b37:953a::a2f:f000 metric=1024
  protocol=87
- destination=fd36:7b37:953a::a2c:0/111 table=254 index=3 source=fd36:7b37:953a::a2f:f000 metric=1024
  protocol=87
- destination=fd36:7b37:953a::a2e:0/112 table=254 index=3 source=fd36:7b37:953a::a2f:f000 metric=1024
  protocol=87
- destination=fd36:7b37:953a::a2f:0/113 table=254 index=3 source=fd36:7b37:953a::a2f:f000 metric=1024
  protocol=87
- destination=fd36:7b37:953a::a2f:8000/114 table=254 index=3 source=fd36:7b37:953a::a2f:f000
  metric=1024 protocol=87
- destination=fd36:7b37:953a::a2f:c000/115 table=254 index=3 source=fd36:7b37:953a::a2f:f000
  metric=1024 protocol=87
- destination=fd36:7b37:953a::a2f:e000/116 table=254 index=3 source=fd36:7b37:953a::a2f:f000
  metric=1024 protocol=87
- destination=fd36:7b37:953a::a2f:f000/128 table=254 index=3 metric=256 protocol=2
- destination=fd36:7b37:953a::a2f:f001/128 table=254 index=4 metric=1024 protocol=87
- destination=fe80::/64 table=254 index=2 metric=256 protocol=2
rules:
- version=4 table=255 action=1
- version=4 priority=9995 table=6785 action=1 source=10.40.0.4/32 is_ours=1
- version=4 priority=9996 goto=678300001 action=1 source=0.0.0.0/32 destination=10.32.0.0/12
  selectors=16:00002000,22:11,23:44004400,24:43004300 is_ours=1
- version=4 priority=9996 goto=678300001 action=1 source=10.40.0.4/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=9996 goto=678300001 action=1 source=0.0.0.0/32 destination=10.40.0.1/32
  selectors=16:00002000 is_ours=1
- version=4 priority=9997 table=255 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=9998 table=6783 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=9999 table=254 action=1 source=10.40.0.4/32 selectors=10:00002000,16:00002000
  is_ours=1
- version=4 priority=9999 table=254 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=10000 table=10000 action=1 source=10.40.0.4/32
- version=4 priority=32766 table=254 action=1
- version=4 priority=32767 table=253 action=1
- version=4 priority=678300000 goto=678399999 action=1 is_ours=1
- version=4 priority=678300001 table=10000 action=1 source=10.40.0.4/32 is_ours=1
- version=4 priority=678300002 table=6784 action=1 is_ours=1
- version=4 priority=678300003 table=253 action=1 is_ours=1
- version=4 priority=678399999 table=254 action=1 is_ours=1
- version=6 table=255 action=1
- version=6 priority=32766 table=254 action=1
containers: []
sources:
- 10.40.0.4
plans:
  advertised: 10.40.0.4
  on LANs: 10.40.0.4/32
  MTU: 1500
  CNI bridges: ''
  not the internet: ''
  transit:
    closed for IPv4: eth0
    closed for IPv6: eth0
    bridges: ''
  first start:
    addresses: 10.40.0.4%eth0
    routes:
    - 10.40.0.1/32 on eth0
    - 10.40.0.1/32 on eth0
    routers: 10.40.0.1
    bridges: ''
  routes:
    172.20.0.0/24:
    - (routed=(network=172.20.0.0/24 role=client prefixes=[172.20.0.0/24]))
    - (routed=(network=172.20.0.0/24 role=gateway))
    - (interfaces=[eth0] subnets=[10.40.0.1/32] routers=[10.40.0.1/32])
  overlap:
    bypass: (addresses=[10.40.0.4] servers=[(address=10.40.0.1) (address=10.32.0.0/12 protocol=udp
      port=67 source_port=68)] ssh_ports=[22] client_networks=[10.40.0.1/32 172.20.0.0/24] exits=(interfaces=[eth0]
      subnets=[10.40.0.1/32] routers=[10.40.0.1/32]))
    rules:
    - '9995: from 10.40.0.4 lookup 6785 proto 87'
    - '9996: from 0.0.0.0 to 10.32.0.0/12 fwmark 0/0x200000 ipproto udp sport 68 dport 67 goto
      678300001 proto 87'
    - '9996: from 0.0.0.0 to 10.40.0.1 fwmark 0/0x200000 goto 678300001 proto 87'
    - '9996: from 10.40.0.4 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '9996: from 10.40.0.4 to 172.20.0.0/24 fwmark 0/0x200000 goto 678300001 proto 87'
    - '9997: from all to 10.32.0.0/12 lookup local proto 87'
    - '9998: from all lookup 6786 proto 87'
    - '9998: from all to 10.32.0.0/12 lookup 6783 proto 87'
    - '9999: from 10.40.0.4 fwmark 0x200000/0x200000 lookup main proto 87'
    - '9999: from all to 10.32.0.0/12 lookup main proto 87'
    - '678300000: from all goto 678399999 proto 87'
    - '678300001: from 10.40.0.4 iif lo lookup 10000 proto 87'
    - '678300002: from all lookup 6784 proto 87'
    - '678300003: from all iif lo lookup default proto 87'
    - '678399999: from all lookup main proto 87'
    routes:
    - default via 10.40.0.1 dev eth0 table 6784 proto 87 onlink
    - 10.40.0.1 dev eth0 table 6784 proto 87 scope link
    - 10.47.240.1 dev wmva8f4f801f0 table 6785 proto 87 scope link
    overlapping:
    - 10.40.0.1/32 on eth0
    - 10.40.0.1/32 on eth0
    shadowed: 10.40.0.1/32
    colliding:
      10.40.0.1: a router of this host
      10.40.0.4: this host's address on eth0
