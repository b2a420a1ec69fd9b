# Mutual TLS between members, gateways and backups. Each folder of `indelible certs` is a Secret.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target: {kind: ConfigMap, name: indelible}
    patch: |
      - {op: add, path: /data/INDELIBLE_CERTS, value: /certs}
  - target: {kind: Deployment, name: indelible-gateway}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: certs, mountPath: /certs}
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: certs, secret: {secretName: indelible-client-gateway, defaultMode: 0440}}
  - target: {kind: StatefulSet, name: indelible}
    path: members.yaml
