# A development cluster of three nodes, and two copies of an application of which one leads.
name: quorumd-dev

services:
  quorumd:
    # To use the image of a release, replace `build` with `image: quorumd:VERSION`.
    build: {context: ../.., dockerfile: examples/compose/Dockerfile}
    command: [dev, --dir, /var/lib/quorumd]
    # The nodes identify a candidate by its process, which is in another container.
    pid: host
    environment: {QUORUMD_SOCKET: /var/lib/quorumd/n1/quorumd.sock}
    volumes: ["cluster:/var/lib/quorumd"]
    healthcheck:
      test: [CMD, quorumctl, status, --wait]
      interval: 5s

  # Replace the image and the command with your own. Only root can open the sockets of this cluster.
  app1: &app
    image: python:3-slim
    command: [python3, /app/leader.py]
    # As process 1, the program would ignore SIGTERM.
    init: true
    environment: {QUORUMD_SOCKET: /quorumd/n1/quorumd.sock}
    volumes: ["cluster:/quorumd:ro", "../leader:/app:ro"]
    depends_on:
      quorumd: {condition: service_healthy}

  app2:
    <<: *app
    environment: {QUORUMD_SOCKET: /quorumd/n2/quorumd.sock}

volumes:
  # A named volume stays in the Linux virtual machine. Sockets may not work in a shared folder.
  cluster:
