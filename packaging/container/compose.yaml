# tcpffee in front of three web servers, which it finds by their name:
#
#   docker compose up -d
#   docker compose up -d --scale web=5
#   docker compose exec tcpffee tcpffee status
#   docker compose exec tcpffee tcpffee reload    # after a change of config/tcpffee.toml
services:
  tcpffee:
    image: tcpffee:0.10.0
    build:
      context: ../..
      dockerfile: packaging/container/Containerfile
    ports:
      - "8080:8080"
      - "127.0.0.1:2340:2340"
    volumes:
      # The folder: a mounted file keeps its old contents when an editor or `sed -i` replaces it.
      - ./config:/etc/tcpffee:ro
      - state:/var/lib/tcpffee
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped
    stop_grace_period: 40s # longer than shutdown_grace

  web:
    image: docker.io/library/nginx:stable
    restart: unless-stopped
    deploy:
      replicas: 3

volumes:
  state:
