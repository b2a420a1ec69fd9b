# Each member has a Service, and so an address that never changes. The names of a headless Service
# are cached for 30 s. Members must reach each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: indelible-0}
spec:
  selector: {statefulset.kubernetes.io/pod-name: indelible-0}
  publishNotReadyAddresses: true
  ports: [{port: 7000}]
---
apiVersion: v1
kind: Service
metadata: {name: indelible-1}
spec:
  selector: {statefulset.kubernetes.io/pod-name: indelible-1}
  publishNotReadyAddresses: true
  ports: [{port: 7000}]
---
apiVersion: v1
kind: Service
metadata: {name: indelible-2}
spec:
  selector: {statefulset.kubernetes.io/pod-name: indelible-2}
  publishNotReadyAddresses: true
  ports: [{port: 7000}]
---
# The members' defaults, which settings.yaml overrides. An entry under `env` or a flag would instead
# override settings.yaml.
apiVersion: v1
kind: ConfigMap
metadata: {name: indelible-member-defaults}
data:
  # Logs each recovery and election.
  INDELIBLE_LOG: info
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: indelible}
spec:
  # The number of members in cluster.toml. Another number adds or removes no member.
  replicas: 3
  # No member is ready before a majority runs, and the first start needs all of them.
  podManagementPolicy: Parallel
  # The script `rollout` replaces the pods. The null removes the default of an existing object.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector: {matchLabels: {app: indelible}}
  template:
    metadata: {labels: {app: indelible}}
    spec:
      # The Service `indelible` would set INDELIBLE_PORT=tcp://..
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        # The group of the image's user. Without the policy, each start would visit every file.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # At least the number of members, also with `five`. That makes maxSkew the most members on
          # one machine, however many machines are available.
          minDomains: 5
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: indelible}}
      # With `five`, members may share a machine, but prefer not to.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: indelible}}}
      containers:
        - name: node
          image: indelible
          # The store is a folder in the volume, whose root may hold lost+found.
          args:
            - node
            - --init
            - --store=/var/lib/indelible/store
            - --listen=0.0.0.0:7000
            - --http=0.0.0.0:9700
          # If both set a variable, the last one wins.
          envFrom: [{configMapRef: {name: indelible-member-defaults}}, {configMapRef: {name: indelible}}]
          env:
            - name: INDELIBLE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: INDELIBLE_REPLACE_LOST, value: "1"}
            # This variable must come after INDELIBLE_ID, which it uses.
            - {name: INDELIBLE_CERTS, value: /certs/node-$(INDELIBLE_ID)}
          ports: [{name: member, containerPort: 7000}, {name: metrics, containerPort: 9700}]
          livenessProbe: {httpGet: {path: /livez, port: 9700}}
          readinessProbe: {httpGet: {path: /readyz, port: 9700}, periodSeconds: 2}
          # The limit is 1.5 times the peak memory that docs/limits.md allows for full tables.
          resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 1536Mi}}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/indelible}
            - {name: cluster, mountPath: /etc/indelible}
            - {name: certs, mountPath: /certs}
      volumes:
        - {name: cluster, configMap: {name: indelible-cluster}}
        # The members have one template, so each mounts the keys of all. A `subPath` would hide the
        # others, but would never get a renewed certificate.
        - name: certs
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: indelible-node-0
                  items:
                    - {key: ca.crt, path: node-0/ca.crt}
                    - {key: node.crt, path: node-0/node.crt}
                    - {key: node.key, path: node-0/node.key}
              - secret:
                  name: indelible-node-1
                  items:
                    - {key: ca.crt, path: node-1/ca.crt}
                    - {key: node.crt, path: node-1/node.crt}
                    - {key: node.key, path: node-1/node.key}
              - secret:
                  name: indelible-node-2
                  items:
                    - {key: ca.crt, path: node-2/ca.crt}
                    - {key: node.crt, path: node-2/node.crt}
                    - {key: node.key, path: node-2/node.key}
              # Only the overlay `five` needs these two.
              - secret:
                  name: indelible-node-3
                  optional: true
                  items:
                    - {key: ca.crt, path: node-3/ca.crt}
                    - {key: node.crt, path: node-3/node.crt}
                    - {key: node.key, path: node-3/node.key}
              - secret:
                  name: indelible-node-4
                  optional: true
                  items:
                    - {key: ca.crt, path: node-4/ca.crt}
                    - {key: node.crt, path: node-4/node.crt}
                    - {key: node.key, path: node-4/node.key}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: indelible}
spec:
  selector: {matchLabels: {app: indelible}}
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
