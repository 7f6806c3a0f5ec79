# Three nodes, Prometheus and Grafana, for trying Starling out. Nothing here needs credentials,
# so all ports are published on loopback only. See docs/operate/containers.md.
name: starling

x-node: &node
  image: ${IMAGE:?set it to the image of make release, such as starling:0.1.0}
  environment:
    STARLING_JOIN: n1:4701,n2:4701,n3:4701
    STARLING_INSECURE: "true"
  healthcheck: {test: [CMD, starling, probe], interval: 5s, start_period: 1m}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  restart: on-failure

services:
  n1:
    <<: *node
    hostname: n1
    command: [serve, --advertise-http, "127.0.0.1:4710"]
    ports: ["127.0.0.1:4710:4700"]
    volumes: ["n1:/var/lib/starling"]
  n2:
    <<: *node
    hostname: n2
    command: [serve, --advertise-http, "127.0.0.1:4720"]
    ports: ["127.0.0.1:4720:4700"]
    volumes: ["n2:/var/lib/starling"]
  n3:
    <<: *node
    hostname: n3
    command: [serve, --advertise-http, "127.0.0.1:4730"]
    ports: ["127.0.0.1:4730:4700"]
    volumes: ["n3:/var/lib/starling"]

  prometheus:
    image: prom/prometheus:v3.17.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ../monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/rules.yml:/etc/prometheus/rules.yml:ro
      - ./nodes.yml:/etc/prometheus/nodes.yml:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:13.2.3
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/starling/starling-overview.json
    volumes:
      - ./datasource.yml:/etc/grafana/provisioning/datasources/main.yml:ro
      - ../monitoring/grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../monitoring/grafana/dashboards:/var/lib/grafana/dashboards/starling:ro

volumes:
  n1:
  n2:
  n3:
  prometheus:
