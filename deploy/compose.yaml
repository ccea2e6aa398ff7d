# Three members on one machine, to try things out:
#
#   docker compose -f deploy/compose.yaml up --build --wait
#   docker compose -f deploy/compose.yaml exec m1 cluster status
#
# They have no certificates, so everybody on this machine can read and change everything.
name: chainmail

x-member: &member
  image: chainmail
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  configs:
    - source: member
      target: /etc/cluster/member.hcl
  restart: on-failure
  stop_grace_period: 90s # with leave_on_terminate, allow enough time to move all copies

services:
  m1:
    <<: *member
    hostname: m1
    volumes: ["m1:/var/lib/cluster"]
  m2:
    <<: *member
    hostname: m2
    volumes: ["m2:/var/lib/cluster"]
  m3:
    <<: *member
    hostname: m3
    volumes: ["m3:/var/lib/cluster"]

volumes:
  m1:
  m2:
  m3:

configs:
  member:
    content: |
      node_id   = env("HOSTNAME")
      advertise = env("HOSTNAME")
      server {
        bootstrap_expect = 3
        retry_join       = ["m1:8621", "m2:8621", "m3:8621"]
      }
      tls {
        mode = "insecure"
      }
