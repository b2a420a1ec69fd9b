# The Services of the further members, like those in ../members.yaml.
apiVersion: v1
kind: Service
metadata: {name: indelible-3}
spec:
  selector: {statefulset.kubernetes.io/pod-name: indelible-3}
  publishNotReadyAddresses: true
  ports: [{port: 7000}]
---
apiVersion: v1
kind: Service
metadata: {name: indelible-4}
spec:
  selector: {statefulset.kubernetes.io/pod-name: indelible-4}
  publishNotReadyAddresses: true
  ports: [{port: 7000}]
