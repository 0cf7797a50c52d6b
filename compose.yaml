# Three members and a Celery application: docker compose up
name: unisono

x-container: &container
  image: unisono-example
  pull_policy: never # `setup` builds it
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  depends_on:
    setup: {condition: service_completed_successfully}

x-member: &member
  <<: *container
  environment: &member-environment
    UNISONO_MEMBER_NAME: shop
    UNISONO_MEMBER_PEERS: one:7000,two:7000,three:7000
    UNISONO_MEMBER_KEY_FILE: /key/shop.key
    UNISONO_MEMBER_DATA_DIR: /data
    UNISONO_MEMBER_SERVE: 0.0.0.0:7001
  healthcheck:
    test: [CMD, unisono, admin, ready]
    interval: 10s
    start_period: 1m

x-application: &application
  <<: *container
  init: true
  tmpfs: [/tmp]
  environment:
    UNISONO_URL: tls://one:7001,two:7001,three:7001
    UNISONO_CREDENTIALS: /credentials/shop.pem
  working_dir: /app
  volumes: ["credentials:/credentials:ro", "./examples/compose:/app:ro,z"]

services:
  # Generates the key once. Renews the credentials on every start, with the key that `one` has active.
  setup:
    <<: *container
    build: {context: ., args: {EXTRAS: "metrics,celery"}}
    restart: "no"
    depends_on: {}
    environment: *member-environment
    volumes: ["key:/key", "credentials:/credentials", "one:/data:ro"]
    command:
      - sh
      - -ec
      - |
        test -e /key/shop.key || unisono auth keygen -k /key/shop.key --cluster shop
        unisono auth credentials shop -o /credentials/shop.pem --force

  one: {<<: *member, hostname: one, volumes: ["key:/key:ro", "one:/data"]}
  two: {<<: *member, hostname: two, volumes: ["key:/key:ro", "two:/data"]}
  three: {<<: *member, hostname: three, volumes: ["key:/key:ro", "three:/data"]}

  # Renews them every day. A member that is down may have missed a rotation or lost its volume, so
  # this takes the first key that the cluster accepts.
  renew:
    <<: *application
    depends_on: [one, two, three]
    environment: {<<: *member-environment, UNISONO_URL: "tls://one:7001,two:7001,three:7001"}
    working_dir: /
    volumes: ["key:/key:ro", "credentials:/credentials", "one:/one:ro", "two:/two:ro", "three:/three:ro"]
    command:
      - sh
      - -c
      - |
        while true; do
          for member in one two three; do
            export UNISONO_MEMBER_DATA_DIR=/$$member
            unisono auth credentials renewal --read renewal/ --single-use --days 1 -o /tmp/trial.pem --force &&
              unisono admin ready --url "$$UNISONO_URL" --credentials /tmp/trial.pem &&
              unisono auth credentials shop -o /credentials/shop.pem --force &&
              sleep 1d && continue 2
          done
          sleep 10
        done

  worker: {<<: *application, command: celery -A tasks worker --concurrency 2}
  sender: {<<: *application, command: python3 send.py}

volumes: {key: {}, credentials: {}, one: {}, two: {}, three: {}}
