# Three nodes. Clients on this machine use localhost:9092, localhost:9102 and localhost:9112, and other containers use
# stele-1:19092, stele-2:19092 and stele-3:19092.
x-node: &node
  image: localhost/stele:dev
  mem_limit: 512m
  stop_grace_period: 5m

x-settings: &settings
  CLUSTER_ID: compose
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_LISTENERS: HOST://:9092,INTERNAL://:19092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@stele-1:9093,2@stele-2:9093,3@stele-3:9093
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0

services:
  stele-1:
    <<: *node
    hostname: stele-1
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data-1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,INTERNAL://stele-1:19092
  stele-2:
    <<: *node
    hostname: stele-2
    ports: ["127.0.0.1:9102:9092"]
    volumes: ["data-2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9102,INTERNAL://stele-2:19092
  stele-3:
    <<: *node
    hostname: stele-3
    ports: ["127.0.0.1:9112:9092"]
    volumes: ["data-3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9112,INTERNAL://stele-3:19092

volumes:
  data-1:
  data-2:
  data-3:
