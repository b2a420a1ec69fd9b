# Runs the cluster without TLS. Any pod can then connect to the members, and read and write all data.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target: {kind: ConfigMap, name: indelible}
    patch: |
      - {op: remove, path: /data/INDELIBLE_CERTS}
      - {op: add, path: /data/INDELIBLE_TLS, value: "off"}
  # A pod does not start while the Secret of one of its volumes is missing.
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: indelible}
      spec:
        template:
          spec:
            containers:
              - name: node
                env: [{name: INDELIBLE_CERTS, $patch: delete}]
                volumeMounts: [{mountPath: /certs, $patch: delete}]
            volumes: [{name: certs, $patch: delete}]
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: indelible-gateway}
      spec:
        template:
          spec:
            containers:
              - name: gateway
                volumeMounts: [{mountPath: /certs, $patch: delete}]
            volumes: [{name: certs, $patch: delete}]
