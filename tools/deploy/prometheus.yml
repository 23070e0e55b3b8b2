# Scrapes the nodes of `meridian-ctl demo` or compose.yaml. See docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster. Its name must begin with "meridian".
  - job_name: meridian
    static_configs:
      - targets: ["127.0.0.1:7412", "127.0.0.1:7422", "127.0.0.1:7432"]
