# Scrapes the nodes listed in nodes.yml, in this directory, and loads the alert rules. Create
# nodes.yml from nodes.example.yml; Prometheus reloads it automatically. Alerts and panels identify
# a node by its instance label, so set that to the node's name. The cluster label distinguishes
# clusters.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - rules.yml
scrape_configs:
  - job_name: starling
    metrics_path: /metrics
    file_sd_configs:
      - files:
          - nodes.yml
# To receive alert notifications, configure an Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["127.0.0.1:9093"]
