# Three members and two gateways: kubectl apply -k packaging/kubernetes
# docs/kubernetes.md has the Secrets that they need, and the commands for daily use.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

images:
  - {name: indelible, newName: indelible, newTag: 0.14.0}

# The overlays. To enable one, remove its `#`. They combine in any order.
components:
  # - plaintext
  # - backup
  # - five
  # - trial
  # - maintenance

resources: [settings.yaml, members.yaml, gateways.yaml]

configMapGenerator:
  # Under a constant name, running members get a change of `[tls]` without a restart.
  - {name: indelible-cluster, files: [cluster.toml], options: {disableNameSuffixHash: true}}
