# Scrapes two raftkv clusters. See docs/howto/monitor.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The rules and the dashboard need this job name, and the label raftkv_cluster on every target.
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
