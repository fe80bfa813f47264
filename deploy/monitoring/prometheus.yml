# Prometheus configuration for a secured DTask cluster. Relative paths start at this file's
# directory. docs/operations/monitoring.md shows how to create the token and CA files.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# Without an Alertmanager, alerts appear only in the Prometheus UI and nobody is paged.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]

scrape_configs:
  # Use one job for each cluster. The alert rules expect its name to start with "dtask".
  - job_name: dtask
    scheme: https
    authorization:
      credentials_file: dtask.token
    tls_config:
      ca_file: dtask-ca.pem
    static_configs:
      # List every node by its advertised HTTP address, which its certificate is valid for.
      # Do not scrape through a load balancer.
      - targets: ["10.0.0.1:7180", "10.0.0.2:7180", "10.0.0.3:7180"]
