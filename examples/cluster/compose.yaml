# Three voters with mutual TLS, and two copies of an application of which one leads.
name: quorumd

x-voter: &voter
  image: quorumd:${QUORUMD_VERSION:?set QUORUMD_VERSION to the tag of the image}
  command: [run, --voters, "q1,q2,q3", --secret-file, /run/secrets/cluster]
  secrets: [cluster]
  # Any user will do. Its group may use the socket.
  user: "4700:4700"
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 15s
  # Empty voters are not healthy before `quorumctl bootstrap` or a restore.
  healthcheck:
    test: [CMD, quorumctl, status, --wait, 2s]
    interval: 5s
    start_period: 1m

# Replace the image and the command with your own.
x-app: &app
  image: python:3-slim
  command: [python3, /app/leader.py]
  user: "4711:4700"
  # As process 1, a program without a handler would ignore SIGTERM.
  init: true

services:
  q1:
    <<: *voter
    hostname: q1
    volumes: ["data1:/var/lib/quorumd", "socket1:/run/quorumd"]
  q2:
    <<: *voter
    hostname: q2
    volumes: ["data2:/var/lib/quorumd", "socket2:/run/quorumd"]
  q3:
    <<: *voter
    hostname: q3
    volumes: ["data3:/var/lib/quorumd", "socket3:/run/quorumd"]

  app1:
    <<: *app
    depends_on: [q1]
    volumes: ["socket1:/run/quorumd:ro", "../leader:/app:ro"]
  app2:
    <<: *app
    depends_on: [q2]
    volumes: ["socket2:/run/quorumd:ro", "../leader:/app:ro"]

secrets:
  cluster: {file: secrets/cluster.secret}

volumes: {data1: {}, data2: {}, data3: {}, socket1: {}, socket2: {}, socket3: {}}
