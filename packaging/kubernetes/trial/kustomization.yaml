# Lets the members share machines, for a trial on one or two. The loss of a machine may then stop
# the cluster, or lose its data.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target: {kind: StatefulSet, name: indelible}
    patch: |
      - {op: remove, path: /spec/template/spec/topologySpreadConstraints/0/minDomains}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/0/whenUnsatisfiable, value: ScheduleAnyway}
