links:
- index=1 name=lo mtu=65536 up=1 has_carrier=1
- index=2 name=eth0 kind=veth mtu=1500 up=1 has_carrier=1
- index=3 name=wm0 kind=tun mtu=1420 up=1 has_carrier=1
- index=4 name=wmva8f4f801f0 kind=veth mtu=1420 up=1 has_carrier=1
- index=5 name=cni0 kind=bridge mtu=1500 up=1 has_carrier=1
- index=6 name=cni-podman0 kind=bridge mtu=1500 up=1 has_carrier=1
- index=7 name=br-lan kind=bridge mtu=1500 up=1 has_carrier=1
- index=8 name=br-0123456789ab kind=bridge mtu=1500 up=1 has_carrier=1
- index=9 name=kube-ipvs0 kind=bridge mtu=1500 up=1 has_carrier=1
- index=10 name=br1 kind=bridge mtu=1500 up=1 has_carrier=1
- index=11 name=veth9 kind=veth mtu=1500 up=1 has_carrier=1 master=7
- index=12 name=dead1 kind=veth mtu=1500
- index=13 name=dead0 kind=veth mtu=1400 up=1
- index=14 name=tun0 kind=tun mtu=1500 up=1
addresses:
- index=1 address=127.0.0.1/8 scope=254
- index=2 address=192.0.2.10/24
- index=2 address=203.0.113.101/32
- index=2 address=203.0.113.102/32
- index=2 address=203.0.113.103/32
- index=2 address=203.0.113.104/32
- index=2 address=203.0.113.105/32
- index=3 address=10.47.240.0/32
- index=5 address=10.47.240.0/24
- index=6 address=10.39.0.1/24
- index=7 address=172.17.0.1/16
- index=8 address=172.20.0.1/24
- index=9 address=10.96.0.1/32
- index=9 address=198.51.100.200/32
- index=10 address=10.46.0.1/24
- index=13 address=192.168.7.1/24
- index=14 address=10.8.0.2/32
- index=1 address=::1/128 scope=254
- index=2 address=2001:db8::11/64 is_transient=1
- index=2 address=2001:db8::10/64
- index=2 address=fe80::cc1:5eff:fe1b:923a/64 scope=253
- index=3 address=fd62:f9b9:e1f::a2f:f000/128
- index=5 address=fe80::8400:80ff:fe7d:7fc/64 scope=253
- index=6 address=fe80::94f8:1ff:fe96:5b24/64 scope=253
- index=7 address=fe80::c08c:70ff:feb9:c949/64 scope=253
- index=8 address=fe80::181e:d4ff:fe36:d6b6/64 scope=253
- index=9 address=fe80::f04d:97ff:fe3a:5a92/64 scope=253
- index=10 address=fe80::f0d4:beff:fe09:5700/64 scope=253
- index=11 address=fe80::c78:6eff:fe18:75ad/64 scope=253
routes:
- destination=10.32.0.0/13 table=6783 index=3 source=10.47.240.0 protocol=87
- destination=10.46.0.0/16 table=6783 index=3 source=10.47.240.0 protocol=87
- destination=0.0.0.0/0 table=6784 index=2 protocol=87 gateway=192.0.2.1
- destination=10.39.0.0/24 table=6784 index=6 source=10.39.0.1 protocol=87
- destination=10.46.0.0/24 table=6784 index=10 source=10.46.0.1 protocol=87
- destination=10.47.240.0/24 table=6785 index=5 source=10.47.240.0 protocol=87
- destination=10.47.240.1/32 table=6785 index=4 protocol=87
- destination=0.0.0.0/0 table=254 index=2 protocol=3 gateway=192.0.2.1
- destination=10.1.0.0/16 table=254 index=2 protocol=3 gateway=192.0.2.2 is_multipath=1
- destination=10.8.0.1/32 table=254 index=14 source=10.8.0.2 protocol=2
- destination=10.32.0.0/13 table=254 index=3 source=10.47.240.0 metric=2048 protocol=87
- destination=10.39.0.0/24 table=254 index=6 source=10.39.0.1 protocol=2
- destination=10.40.0.0/14 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.44.0.0/15 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.46.0.0/24 table=254 index=10 source=10.46.0.1 protocol=2
- destination=10.46.0.0/16 table=254 index=3 source=10.47.240.0 metric=2048 protocol=87
- destination=10.47.0.0/17 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.128.0/18 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.192.0/19 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.224.0/20 table=254 index=3 source=10.47.240.0 protocol=87
- destination=10.47.240.0/24 table=254 index=5 source=10.47.240.0 protocol=2
- destination=10.47.240.1/32 table=254 index=4 protocol=87
- destination=10.88.0.0/25 table=254 index=3 protocol=3
- destination=100.64.0.0/24 table=254 index=2 protocol=3 gateway=192.0.2.2
- destination=172.17.0.0/16 table=254 index=7 source=172.17.0.1 protocol=2
- destination=172.20.0.0/24 table=254 index=8 source=172.20.0.1 protocol=2
- destination=192.0.2.0/24 table=254 index=2 source=192.0.2.10 protocol=2
- destination=192.168.7.0/24 table=254 index=13 source=192.168.7.1 protocol=2
- destination=2001:db8::/64 table=254 index=2 metric=256 protocol=2
- destination=fd62:f9b9:e1f::a20:0/109 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a28:0/110 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2c:0/111 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2e:0/112 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2f:0/113 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2f:8000/114 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2f:c000/115 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2f:e000/116 table=254 index=3 source=fd62:f9b9:e1f::a2f:f000 metric=1024
  protocol=87
- destination=fd62:f9b9:e1f::a2f:f000/128 table=254 index=3 metric=256 protocol=2
- destination=fd62:f9b9:e1f::a2f:f001/128 table=254 index=4 metric=1024 protocol=87
- destination=fe80::/64 table=254 index=2 metric=256 protocol=2
- destination=fe80::/64 table=254 index=5 metric=256 protocol=2
- destination=fe80::/64 table=254 index=6 metric=256 protocol=2
- destination=fe80::/64 table=254 index=7 metric=256 protocol=2
- destination=fe80::/64 table=254 index=8 metric=256 protocol=2
- destination=fe80::/64 table=254 index=9 metric=256 protocol=2
- destination=fe80::/64 table=254 index=10 metric=256 protocol=2
- destination=fe80::/64 table=254 index=11 metric=256 protocol=2
rules:
- version=4 table=255 action=1
- version=4 priority=32761 table=6785 action=1 source=192.0.2.10/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=10.39.0.1/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=10.8.0.2/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=172.17.0.1/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=203.0.113.104/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=10.46.0.1/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=203.0.113.101/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=203.0.113.102/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=203.0.113.105/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=203.0.113.103/32 is_ours=1
- version=4 priority=32761 table=6785 action=1 source=192.168.7.1/32 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=203.0.113.104/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=10.39.0.1/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=192.168.7.1/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=172.17.0.1/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=203.0.113.105/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=203.0.113.102/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=0.0.0.0/32 destination=10.32.0.0/12
  selectors=16:00002000,22:11,23:44004400,24:43004300 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=10.46.0.1/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=203.0.113.103/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=10.8.0.2/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=192.0.2.10/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32762 goto=678300001 action=1 source=203.0.113.101/32 destination=10.32.0.0/12
  selectors=16:00002000 is_ours=1
- version=4 priority=32763 table=255 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=32764 table=6783 action=1 destination=10.32.0.0/12 is_ours=1
- version=4 priority=32766 table=254 action=1
- version=4 priority=32767 table=253 action=1
- version=4 priority=678300000 goto=678399999 action=1 is_ours=1
- version=4 priority=678300001 table=6784 action=1 is_ours=1
- version=4 priority=678300002 table=253 action=1 is_ours=1
- version=4 priority=678399999 table=254 action=1 is_ours=1
- version=6 table=255 action=1
- version=6 priority=32766 table=254 action=1
containers:
- name=veth9 address=172.17.0.9
- name=veth9 address=fe80::b0d9:9fff:fefd:7b5c
sources:
- 192.0.2.10
- 2001:db8::10
plans:
  advertised: 192.0.2.10 203.0.113.101 203.0.113.102 203.0.113.103 2001:db8::10 10.47.240.0
    172.17.0.1 10.46.0.1 192.168.7.1 10.8.0.2
  on LANs: 192.0.2.10/24 203.0.113.101/32 203.0.113.102/32 203.0.113.103/32 10.47.240.0/24 172.17.0.1/16
    10.46.0.1/24 192.168.7.1/24 2001:db8::10/64
  MTU: 1500
  CNI bridges: cni-podman0 cni0
  not the internet: 192.0.2.0/24 198.51.100.200/32 2001:db8::/64 203.0.113.101/32 203.0.113.102/32
    203.0.113.103/32 203.0.113.104/32 203.0.113.105/32
  transit:
    closed for IPv4: eth0
    closed for IPv6: br-lan br1 dead0 dead1 eth0 kube-ipvs0 tun0 veth9
    bridges: br-lan br1 kube-ipvs0
  first start:
    addresses: 192.0.2.10%eth0 203.0.113.101%eth0 203.0.113.102%eth0 203.0.113.103%eth0 203.0.113.104%eth0
      203.0.113.105%eth0 2001:db8::10%eth0 172.17.0.1%br-lan 172.20.0.1%br-0123456789ab 10.46.0.1%br1
      192.168.7.1%dead0 10.8.0.2%tun0
    routes:
    - 10.1.0.0/16 on eth0
    - 10.8.0.1/32 on tun0
    - 10.46.0.0/24 on br1
    - 100.64.0.0/24 on eth0
    - 172.17.0.0/16 on br-lan
    - 172.20.0.0/24 on br-0123456789ab
    - 192.0.2.0/24 on eth0
    - 192.168.7.0/24 on dead0
    - 2001:db8::/64 on eth0
    routers: 192.0.2.1 192.0.2.2
    bridges: 10.46.0.1%br1
  routes:
    172.20.0.0/24:
    - (routed=(network=172.20.0.0/24 role=skipped paths=[(prefix=172.20.0.0/24 interface=br-0123456789ab)])
      reason=it has its own route to 172.20.0.0/24 on br-0123456789ab collision=(destination=172.20.0.0/24
      interface=br-0123456789ab has_carrier=True is_container_bridge=True table=254 has_address=True))
    - (routed=(network=172.20.0.0/24 role=skipped paths=[(prefix=172.20.0.0/24 interface=br-0123456789ab)])
      reason=it has its own route to 172.20.0.0/24 on br-0123456789ab outage=the container bridge
      br-0123456789ab has the network 172.20.0.0/24 collision=(destination=172.20.0.0/24 interface=br-0123456789ab
      has_carrier=True is_container_bridge=True table=254 has_address=True))
    - (interfaces=[br-0123456789ab eth0] subnets=[192.0.2.0/24] routers=[192.0.2.0/24])
    10.1.0.0/16:
    - (routed=(network=10.1.0.0/16 role=client prefixes=[10.1.0.0/16]) overridden=[(prefix=10.1.0.0/16
      interface=eth0)])
    - (routed=(network=10.1.0.0/16 role=gateway paths=[(prefix=10.1.0.0/16 interface=eth0)]))
    - None
    172.17.0.0/24:
    - (routed=(network=172.17.0.0/24 role=client prefixes=[172.17.0.0/29 172.17.0.8/32 172.17.0.10/31
      172.17.0.12/30 172.17.0.16/28 172.17.0.32/27 172.17.0.64/26 172.17.0.128/25] exceptions=[(prefix=172.17.0.9/32
      interface=br-lan) (prefix=172.17.0.1/32 interface=br-lan)]) collision=(destination=172.17.0.0/16
      interface=br-lan has_carrier=True containers=[172.17.0.9 fe80::b0d9:9fff:fefd:7b5c] table=254
      has_address=True))
    - (routed=(network=172.17.0.0/24 role=gateway paths=[(prefix=172.17.0.0/24 interface=br-lan)]))
    - (interfaces=[br-lan eth0] subnets=[172.17.0.0/16 192.0.2.0/24] routers=[192.0.2.0/24])
    192.168.0.0/16:
    - (routed=(network=192.168.0.0/16 role=client prefixes=[192.168.0.0/16] exceptions=[(prefix=192.168.7.1/32
      interface=dead0)]))
    - (routed=(network=192.168.0.0/16 role=client prefixes=[192.168.0.0/16] exceptions=[(prefix=192.168.7.1/32
      interface=dead0)]) outage=dead0 has no carrier)
    - (interfaces=[dead0 eth0] subnets=[192.0.2.0/24 192.168.7.0/24] routers=[192.0.2.0/24])
  overlap:
    bypass: (addresses=[10.46.0.1 192.0.2.10 203.0.113.101 203.0.113.102 203.0.113.103 203.0.113.104
      203.0.113.105 172.17.0.1 2001:db8::10] servers=[(address=10.32.0.0/12 protocol=udp port=67
      source_port=68)] ssh_ports=[22] client_networks=[10.46.0.0/24])
    rules:
    - '32761: from 10.46.0.1 lookup 6785 proto 87'
    - '32761: from 172.17.0.1 lookup 6785 proto 87'
    - '32761: from 192.0.2.10 lookup 6785 proto 87'
    - '32761: from 203.0.113.101 lookup 6785 proto 87'
    - '32761: from 203.0.113.102 lookup 6785 proto 87'
    - '32761: from 203.0.113.103 lookup 6785 proto 87'
    - '32761: from 203.0.113.104 lookup 6785 proto 87'
    - '32761: from 203.0.113.105 lookup 6785 proto 87'
    - '32762: from 0.0.0.0 to 10.32.0.0/12 fwmark 0/0x200000 ipproto udp sport 68 dport 67 goto
      678300001 proto 87'
    - '32762: from 10.46.0.1 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 172.17.0.1 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 192.0.2.10 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 203.0.113.101 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 203.0.113.102 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 203.0.113.103 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 203.0.113.104 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32762: from 203.0.113.105 to 10.32.0.0/12 fwmark 0/0x200000 goto 678300001 proto 87'
    - '32763: from all to 10.32.0.0/12 lookup local proto 87'
    - '32764: from all to 10.32.0.0/12 lookup 6783 proto 87'
    - '678300000: from all goto 678399999 proto 87'
    - '678300001: from all lookup 6784 proto 87'
    - '678300002: from all iif lo lookup default proto 87'
    - '678399999: from all lookup main proto 87'
    routes:
    - default via 192.0.2.1 dev eth0 table 6784 proto 87 onlink
    - 10.46.0.0/24 dev br1 table 6784 proto 87 scope link src 10.46.0.1
    - 10.39.0.0/24 dev cni-podman0 table 6785 proto 87 scope link src 10.39.0.1
    - 10.47.240.0/24 dev cni0 table 6785 proto 87 scope link src 10.47.240.0
    - 10.47.240.1 dev wmva8f4f801f0 table 6785 proto 87 scope link
    overlapping:
    - 10.46.0.0/24 on br1
    shadowed: 10.46.0.0/24
    colliding:
      10.46.0.1: this host's address on br1
