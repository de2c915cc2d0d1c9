# An example for one cluster of three nodes; see docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  # Give each cluster its own job, with "cribwork" in its name.
  - job_name: cribwork
    static_configs:
      # The --http address of every node.
      - targets: ["127.0.0.1:20180", "127.0.0.1:20181", "127.0.0.1:20182"]
    # With TLS:
    # scheme: https
    # tls_config:
    #   ca_file: certs/ca.crt
    #   cert_file: certs/user.prometheus.crt
    #   key_file: certs/user.prometheus.key
