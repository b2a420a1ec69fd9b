# The variables of all pods. Each flag of the program has one. A pod reads them when it starts.
apiVersion: v1
kind: ConfigMap
metadata: {name: indelible}
data:
  INDELIBLE_CLUSTER_FILE: /etc/indelible/cluster.toml
  INDELIBLE_CERTS: /certs
  # The script `pin` sets this: empty volumes then never found another cluster. Put the `#` back
  # before a restore, or to begin an empty cluster.
  # INDELIBLE_CLUSTER_ID: "ID"
  # The names under which browsers may open the page, beside localhost, with commas between them.
  INDELIBLE_WEB_HOST: indelible
