# The test puts the anchor `server` of blog.yaml in front of this.
services:
  web: {<<: *server, environment: [ANSWER=web], networks: [front, back, wired]}
  db: {<<: *server, environment: [ANSWER=db], networks: [back]}
  fixed: {<<: *server, mac_address: "02:00:00:00:00:09", networks: {wired: {ipv4_address: 172.28.0.9}}}
  printer: {<<: *server, environment: [ANSWER=printer], networks: [default, lan], ports: ["8005:80"]}
networks:
  front:
  back: {internal: true}
  wired: {ipam: {config: [{subnet: 172.28.0.0/24}]}}
  lan: {name: wm-lan, external: true}
