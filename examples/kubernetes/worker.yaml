# One pod runs the worker, and the other is its standby: see docs/containers.md#a-worker-with-standbys
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  replicas: 2
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec:
      terminationGracePeriodSeconds: 40 # above --grace
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app: worker}}
                matchLabelKeys: [pod-template-hash] # ignores the pods that an update replaces; Kubernetes 1.31 or later
      containers:
        - name: worker
          image: my-worker:1
          command: [redlock, run, worker, --forward-to, program, --, /app/worker]
          securityContext:
            runAsNonRoot: true
            runAsUser: 999 # a user who can run your program. In the Redis image, 999 owns /data
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          env:
            - name: REDLOCK_PASSWORD
              valueFrom: {secretKeyRef: {name: redlock, key: password}}
            - name: REDLOCK_NODES
              value: "redis://locks:$(REDLOCK_PASSWORD)@redlock-1?appendfsync_always=true,\
                redis://locks:$(REDLOCK_PASSWORD)@redlock-2?appendfsync_always=true,\
                redis://locks:$(REDLOCK_PASSWORD)@redlock-3?appendfsync_always=true"
