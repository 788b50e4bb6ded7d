# Cygnet as a static pod on a control plane node: copy this to /etc/kubernetes/manifests (docs/operate/kubernetes.md).
apiVersion: v1
kind: Pod
metadata:
  name: cygnet
  namespace: kube-system
spec:
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 45
  containers:
    - name: cygnet
      image: localhost/cygnet:0.6.0
      imagePullPolicy: IfNotPresent
      # No limits: a throttled node sends its advertisements late, and a memory limit kills the guard together with the node.
      resources:
        requests:
          cpu: 100m
          memory: 64Mi
      securityContext:
        readOnlyRootFilesystem: true
        allowPrivilegeEscalation: false
        seccompProfile:
          type: RuntimeDefault
        capabilities:
          drop: [ALL]
          add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE, SYS_NICE]
      # Restarts a node that has not responded for a minute. Without --check, the state of the cluster does not count.
      livenessProbe:
        exec:
          command: [cygnet, status]
        timeoutSeconds: 10
        failureThreshold: 6
      volumeMounts:
        - {name: configuration, mountPath: /etc/cygnet, readOnly: true}
        - {name: state, mountPath: /var/lib/cygnet}
        - {name: api, mountPath: /run/cygnet}
        - {name: logs, mountPath: /var/log/cygnet}
  volumes:
    - {name: configuration, hostPath: {path: /etc/cygnet, type: Directory}}
    - {name: state, hostPath: {path: /var/lib/cygnet, type: DirectoryOrCreate}}
    - {name: api, hostPath: {path: /run/cygnet, type: DirectoryOrCreate}}
    - {name: logs, hostPath: {path: /var/log/cygnet, type: DirectoryOrCreate}}
