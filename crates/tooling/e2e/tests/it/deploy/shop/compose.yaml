# The test creates the images `localhost/debian-*` from Debian's packages.
name: shop

x-app: &app
  build: ./app
  user: nobody
  environment:
    DATABASE_URL: postgresql://postgres:${DB_PASSWORD:?}@shop_db/postgres
    REDIS_URL: redis://cache

# An emulated node on a busy host is slow.
x-check: &check
  interval: 30s
  timeout: 30s
  start_period: 10m

services:
  nginx:
    image: localhost/debian-nginx:1
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on:
      web: {condition: service_healthy}

  # Neither this service nor its image declares a port.
  web:
    <<: *app
    command: [python3, shop.py, web]
    healthcheck:
      <<: *check
      test: wget -q -O /dev/null http://127.0.0.1:8000/version
    depends_on: &dependencies
      db: {condition: service_healthy}
      cache: {condition: service_started}
      migrate: {condition: service_completed_successfully}
    x-socialweb:
      url_variables: {PUBLIC_URL: nginx}

  worker:
    <<: *app
    command: [python3, shop.py, worker]
    depends_on: *dependencies

  migrate:
    <<: *app
    command: [python3, shop.py, migrate]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: localhost/debian-postgres:1
    command: [bash, /start-postgres.sh]
    ports: ["5432:5432"]
    environment:
      PGDATA: /data/postgres
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    volumes: ["rows:/data", "./start-postgres.sh:/start-postgres.sh:ro"]
    networks:
      default: {aliases: [shop_db]}
    healthcheck:
      <<: *check
      test: /usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1 -t 20

  # Only the image declares the volume /data.
  cache:
    image: localhost/debian-redis:1
    command: [--appendonly, "yes", --appendfsync, always, --protected-mode, "no", --dir, /data]
    ports: ["6379:6379"]

volumes:
  rows:
