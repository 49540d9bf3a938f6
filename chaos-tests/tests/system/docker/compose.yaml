# The project of projects.py: `setup` writes a page that `db` serves, and `web` fetches it once and serves it again.
x-service: &service
  image: localhost/shell
  stop_grace_period: 1s
services:
  setup:
    <<: *service
    command: [sh, -c, 'echo $COMPOSE_PROJECT_NAME >/data/index.html']
    volumes: [data:/data]
  db:
    <<: *service
    command: busybox httpd -f -h /data
    volumes: ['data:/data:ro']
    networks: [back]
    depends_on: {setup: {condition: service_completed_successfully}}
    healthcheck: &healthcheck
      test: [CMD, busybox, wget, -qO-, 'http://127.0.0.1']
      interval: 1s
      retries: 60
  web:
    <<: *service
    command: [sh, -ec, 'busybox wget -qO /index.html http://db; echo fetched; exec busybox httpd -f -h /']
    ports: ['127.0.0.1::80']
    networks: [default, back]
    links: [db:store]
    depends_on: {db: {condition: service_healthy}}
    healthcheck: *healthcheck
networks:
  back: {internal: true}
volumes:
  data:
