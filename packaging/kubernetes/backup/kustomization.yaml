# A nightly backup into a volume of its own, which keeps several generations.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources: [volume.yaml, job.yaml]

configMapGenerator:
  - {name: indelible-backup, files: [rotate.sh], options: {disableNameSuffixHash: true}}
