services:
  main:
    depends_on: {db: {condition: service_healthy}}
  db:
    image: python:3.12
    init: true
    working_dir: /tmp
    command: [sh, -c, 'printf "30\n12\n" >numbers.txt; exec python3 -m http.server']
    healthcheck:
      test: [CMD, bash, -c, '</dev/tcp/127.0.0.1/8000']
      interval: 1s
      retries: 60
