# Three members, the web console and an example service on one machine, for evaluation and development:
#
#   docker compose -f deploy/compose/compose.yaml up --build --wait
#
# There is no TLS and no authentication, so ports are published on loopback only.
name: quorate

x-server: &server
  image: quorate:0.10.0
  # The service quorate-1 builds the image.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  # A graceful shutdown can take 20 seconds.
  stop_grace_period: 30s

x-member: &member
  <<: *server
  networks:
    default:
      # Resolves to all members.
      aliases: [quorate]

# The project's network has only IPv4, and some engines then disable IPv6 in the containers.
x-listeners: &listeners
  QUORATE_CLIENT_ADDR: 0.0.0.0:7101
  QUORATE_PEER_ADDR: 0.0.0.0:7201
  QUORATE_ADMIN_ADDR: 0.0.0.0:7301

x-member-environment: &member-environment
  <<: *listeners
  QUORATE_ENSEMBLE: 1=quorate-1:7201,2=quorate-2:7201,3=quorate-3:7201
  QUORATE_INSECURE: "true"
  QUORATE_FEED_ADDR: 0.0.0.0:7501
  QUORATE_ZOOKEEPER_ADDR: 0.0.0.0:2181
  QUORATE_HTTP_ADDR: 0.0.0.0:7601
  QUORATE_DNS_ADDR: 0.0.0.0:7701
  # The private ranges, from which container engines take their networks.
  QUORATE_DNS_ALLOW: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16

services:
  quorate-1:
    <<: *member
    build:
      context: ../..
      dockerfile: deploy/container/Dockerfile
    environment: { <<: *member-environment, QUORATE_ID: "1" }
    volumes: ["data-1:/var/lib/quorate"]
    ports:
      - 127.0.0.1:7101:7101
      - 127.0.0.1:2181:2181
      - 127.0.0.1:7601:7601
      - 127.0.0.1:7701:7701/udp
      - 127.0.0.1:7701:7701/tcp

  quorate-2:
    <<: *member
    environment: { <<: *member-environment, QUORATE_ID: "2" }
    volumes: ["data-2:/var/lib/quorate"]
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:7602:7601"]

  quorate-3:
    <<: *member
    environment: { <<: *member-environment, QUORATE_ID: "3" }
    volumes: ["data-3:/var/lib/quorate"]
    ports: ["127.0.0.1:7103:7101", "127.0.0.1:7603:7601"]

  # Creates the ensemble at the first start. The marker has its own volume, so members that lose their data wait for a restore.
  init:
    <<: *server
    restart: "no"
    command: [init, --endpoint=http://quorate-1:7101, --wait=2m, --marker=/var/lib/quorate/initialized]
    healthcheck: { disable: true }
    volumes: ["init:/var/lib/quorate"]
    depends_on: [quorate-1, quorate-2, quorate-3]

  # An unmodified program, which knows nothing about Quorate.
  web:
    image: nginx:1.28-alpine
    restart: unless-stopped

  # An observer that registers the services in services/ and checks their health.
  web-sidecar:
    <<: *server
    environment:
      <<: *listeners
      QUORATE_JOIN: quorate-1:7501,quorate-2:7501,quorate-3:7501
      QUORATE_INSECURE: "true"
      QUORATE_SERVICES_DIR: /etc/quorate/services
      QUORATE_DEREGISTER_ON_STOP: "true"
    volumes: ["web-sidecar:/var/lib/quorate", "./services:/etc/quorate/services:ro"]
    depends_on:
      # `up --wait` fails when `init` exits, unless a service depends on it in this way.
      init: { condition: service_completed_successfully }
      quorate-1: { condition: service_healthy }
      quorate-2: { condition: service_healthy }
      quorate-3: { condition: service_healthy }

volumes:
  data-1:
  data-2:
  data-3:
  init:
  web-sidecar:
