apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: indelible-backups}
# It must hold one backup more than GENERATIONS in job.yaml.
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
# An idle pod on the volume, through which `kubectl exec` reads the backups.
apiVersion: apps/v1
kind: Deployment
metadata: {name: indelible-backups}
spec:
  replicas: 1
  # A second pod on another machine would wait for the volume forever.
  strategy: {type: Recreate}
  selector: {matchLabels: {app: indelible-backups}}
  template:
    metadata: {labels: {app: indelible-backups}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # As the first process of a container, `sleep` ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: files
          image: indelible
          command: [sleep, infinity]
          workingDir: /var/lib/indelible
          resources: {requests: {cpu: 1m, memory: 16Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: backups, mountPath: /var/lib/indelible}]
      volumes: [{name: backups, persistentVolumeClaim: {claimName: indelible-backups}}]
