# Three independent Redis servers on three machines. README.md says how to start them.
# All three are equal. The second and the third one reuse parts of the first one: `*pod` means the part with the name `&pod`.
apiVersion: v1
kind: List
items:
  # Kubernetes may stop only one server at a time, for example to update its machine.
  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: redlock}
    spec:
      # Not `maxUnavailable: 1`: it counts only the StatefulSets that have a pod now, so a missing pod would allow the next eviction.
      minAvailable: 2
      selector: {matchLabels: {app: redlock}}

  # Only pods of this namespace may connect, and those of namespaces with the label `redlock-client=true`.
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: redlock}
    spec:
      podSelector: {matchLabels: {app: redlock}}
      policyTypes: [Ingress]
      ingress:
        - from:
            - podSelector: {}
            - namespaceSelector: {matchLabels: {redlock-client: "true"}}

  - apiVersion: v1
    kind: Service
    metadata: {name: redlock-1}
    # Clients use a server as soon as it answers. `readinessProbe` only delays the next disruption.
    spec: {ports: [{port: 6379}], publishNotReadyAddresses: true, selector: {app: redlock, server: "1"}}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: redlock-1}
    spec:
      serviceName: redlock-1
      selector: {matchLabels: {app: redlock, server: "1"}}
      # After a change, restart the servers yourself, one at a time. An automatic update could restart all three together.
      updateStrategy: {type: OnDelete}
      template:
        metadata: {labels: {app: redlock, server: "1"}}
        spec: &pod
          affinity:
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector: {matchLabels: {app: redlock}}
          topologySpreadConstraints:
            - topologyKey: topology.kubernetes.io/zone
              maxSkew: 1
              # With `DoNotSchedule`, no pod would start on machines without a zone.
              whenUnsatisfiable: ScheduleAnyway
              labelSelector: {matchLabels: {app: redlock}}
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            fsGroup: 999
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: redis
              image: redis:8.12 # never lower than what has run before; or valkey/valkey:9.2, before the first start
              # Less than half of the memory limit: while Redis rewrites its append-only file, a second process can need a copy of the data.
              command: [sh, /etc/redlock/start, --maxmemory, 100mb]
              workingDir: /data
              env:
                - name: REDLOCK_PASSWORD
                  valueFrom: {secretKeyRef: {name: redlock, key: password}}
                - name: REDLOCK_SECOND_PASSWORD
                  valueFrom: {secretKeyRef: {name: redlock, key: second-password, optional: true}}
                - name: REDLOCK_OPERATOR_PASSWORD
                  valueFrom: {secretKeyRef: {name: redlock-operator, key: password, optional: true}}
                # The `max_ttl` of the clients. A repair and `readinessProbe` wait 5 s longer.
                - {name: REDLOCK_MAX_TTL_SECONDS, value: "10"}
              ports: [{containerPort: 6379}]
              # After a power cut, a server can stay down for `max_ttl` plus 5 s. This allows an hour.
              startupProbe:
                exec: {command: [redis-cli, ping]}
                timeoutSeconds: 5
                periodSeconds: 5
                failureThreshold: 720
              livenessProbe:
                exec: {command: [redis-cli, ping]}
                timeoutSeconds: 5
              # A restarted server cannot vote for fenced locks at first, so Kubernetes must not stop another one.
              # The script measures that time itself: an initial delay could pass while the log is repaired or loaded,
              # and the kubelet keeps its count for `successThreshold` when a container crashes.
              readinessProbe:
                exec: {command: [sh, /etc/redlock/ready]}
                timeoutSeconds: 5
                periodSeconds: 5
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
                readOnlyRootFilesystem: true
              volumeMounts:
                - {name: settings, mountPath: /etc/redlock}
                - {name: data, mountPath: /data}
          volumes:
            - name: settings
              configMap: {name: redlock}
      volumeClaimTemplates: &disk
        - metadata: {name: data}
          spec:
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 1Gi}}

  - apiVersion: v1
    kind: Service
    metadata: {name: redlock-2}
    spec: {ports: [{port: 6379}], publishNotReadyAddresses: true, selector: {app: redlock, server: "2"}}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: redlock-2}
    spec:
      serviceName: redlock-2
      selector: {matchLabels: {app: redlock, server: "2"}}
      updateStrategy: {type: OnDelete}
      template:
        metadata: {labels: {app: redlock, server: "2"}}
        spec: *pod
      volumeClaimTemplates: *disk

  - apiVersion: v1
    kind: Service
    metadata: {name: redlock-3}
    spec: {ports: [{port: 6379}], publishNotReadyAddresses: true, selector: {app: redlock, server: "3"}}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: redlock-3}
    spec:
      serviceName: redlock-3
      selector: {matchLabels: {app: redlock, server: "3"}}
      updateStrategy: {type: OnDelete}
      template:
        metadata: {labels: {app: redlock, server: "3"}}
        spec: *pod
      volumeClaimTemplates: *disk
