# Scrapes two raftkv clusters and their gateways. See docs/howto/monitor.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The rules and the dashboard need these job names, and the label raftkv_cluster on every target.
  - job_name: raftkv
    # If the admin ports use TLS:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/raftkv-ca.pem
    static_configs:
      # List the admin port of every member, including observers and witnesses.
      - targets: [shop-1.example:7201, shop-2.example:7201, shop-3.example:7201]
        labels:
          raftkv_cluster: shop
      - targets: [jobs-1.example:7201, jobs-2.example:7201, jobs-3.example:7201]
        labels:
          raftkv_cluster: jobs

  # Without this job, a dead gateway raises no alert. These ports never use TLS.
  - job_name: raftkv-gateway
    static_configs:
      # List the metrics port of every gateway, with the label of the cluster that it serves.
      - targets: [web-1.example:7279, web-2.example:7279]
        labels:
          raftkv_cluster: shop
      - targets: [worker-1.example:7279]
        labels:
          raftkv_cluster: jobs
