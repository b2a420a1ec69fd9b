# Stops the gateways. Each new pod of a member only holds its volume, for ../save and ../restore.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

# A running gateway keeps to the cluster that it met first, so none may outlive a restore.
replicas: [{name: indelible-gateway, count: 0}]

patches:
  - target: {kind: StatefulSet, name: indelible}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/command, value: [sleep, infinity]}
      - {op: remove, path: /spec/template/spec/containers/0/args}
      - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
      - {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
      # As the first process of a container, `sleep` ignores SIGTERM.
      - {op: add, path: /spec/template/spec/terminationGracePeriodSeconds, value: 1}
      # ../restore works only in pods with this variable.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MAINTENANCE, value: "1"}
      # `backup --erase-hidden` may copy the history, and the root is read-only.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: TMPDIR, value: /var/lib/indelible}
