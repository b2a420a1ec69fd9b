# Five members, which ../cluster.toml must list. Enable it for the first start, or for a restore.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources: [services.yaml]
replicas: [{name: indelible, count: 5}]

patches:
  # Two members may share a machine, also while another machine is away.
  - target: {kind: StatefulSet, name: indelible}
    patch: |
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/0/maxSkew, value: 2}
