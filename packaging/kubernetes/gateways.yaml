# The page and the HTTP API. A gateway has no state.
apiVersion: apps/v1
kind: Deployment
metadata: {name: indelible-gateway}
spec:
  replicas: 2
  selector: {matchLabels: {app: indelible-gateway}}
  template:
    metadata: {labels: {app: indelible-gateway}}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: indelible-gateway}}
      containers:
        - name: gateway
          image: indelible
          args:
            - web
            - --listen=0.0.0.0:7080
            - --join-code-file=/tokens/join-code
            - --api=0.0.0.0:7081
            - --tokens=/tokens/tokens
          envFrom: [{configMapRef: {name: indelible}}]
          ports: [{name: page, containerPort: 7080}, {name: api, containerPort: 7081}]
          livenessProbe: {httpGet: {path: /livez, port: 7081}}
          readinessProbe: {httpGet: {path: /readyz, port: 7081}, periodSeconds: 2}
          # New connections still arrive for a moment after a pod has left its Service.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tokens, mountPath: /tokens}
            - {name: cluster, mountPath: /etc/indelible}
            - {name: certs, mountPath: /certs}
            # `backup --erase-hidden` needs room for a copy of the history.
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The files of a Secret belong to root, and to the group `fsGroup`.
        - {name: tokens, secret: {secretName: indelible-tokens, defaultMode: 0440}}
        - {name: certs, secret: {secretName: indelible-client-gateway, defaultMode: 0440}}
        - {name: cluster, configMap: {name: indelible-cluster}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata: {name: indelible}
spec:
  selector: {app: indelible-gateway}
  ports: [{name: page, port: 7080}, {name: api, port: 7081}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: indelible-gateway}
spec:
  selector: {matchLabels: {app: indelible-gateway}}
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
