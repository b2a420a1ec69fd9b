# The variable must come after INDELIBLE_ID, which it uses. A merge would put it first.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: INDELIBLE_CERTS, value: /certs/node-$(INDELIBLE_ID)}
# The members have one template, so each mounts the keys of all. A `subPath` would hide the others,
# but would never get a renewed certificate.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: certs, mountPath: /certs}
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: certs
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
