apiVersion: batch/v1
kind: CronJob
metadata: {name: indelible-backup}
spec:
  schedule: 0 3 * * *
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A Job that hangs, or whose pod never starts, would prevent all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata: {labels: {app: indelible-backup}}
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          # Only one machine can mount the volume: that of the pod in volume.yaml.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector: {matchLabels: {app: indelible-backups}}
          containers:
            - name: backup
              image: indelible
              command: [sh, /scripts/rotate.sh]
              workingDir: /var/lib/indelible
              envFrom: [{configMapRef: {name: indelible}}]
              env: [{name: GENERATIONS, value: "7"}]
              resources: {requests: {cpu: 10m, memory: 64Mi}}
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /var/lib/indelible}
                - {name: scripts, mountPath: /scripts}
                - {name: cluster, mountPath: /etc/indelible}
                - {name: certs, mountPath: /certs}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: indelible-backups}}
            - {name: scripts, configMap: {name: indelible-backup}}
            - {name: cluster, configMap: {name: indelible-cluster}}
            # With the overlay `plaintext`, this Secret does not exist.
            - name: certs
              secret: {secretName: indelible-client-backup, optional: true, defaultMode: 0440}
