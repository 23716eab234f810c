# The service of examples/leader.rs: see docs/containers.md#a-rust-service-with-a-leader
apiVersion: apps/v1
kind: Deployment
metadata: {name: scheduler}
spec:
  replicas: 3
  selector: {matchLabels: {app: scheduler}}
  template:
    metadata: {labels: {app: scheduler}}
    spec:
      terminationGracePeriodSeconds: 30 # above the timeout of `shutdown`
      containers:
        - name: scheduler
          image: my-service:1
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: LISTEN, value: "$(POD_IP):8080"}
            - name: REDLOCK_PASSWORD
              valueFrom: {secretKeyRef: {name: redlock, key: password}}
            - name: REDLOCK_NODES
              value: "redis://locks:$(REDLOCK_PASSWORD)@redlock-1?appendfsync_always=true,\
                redis://locks:$(REDLOCK_PASSWORD)@redlock-2?appendfsync_always=true,\
                redis://locks:$(REDLOCK_PASSWORD)@redlock-3?appendfsync_always=true"
          readinessProbe:
            httpGet: {path: /ready, port: 8080}
            periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata: {name: scheduler}
spec:
  selector: {app: scheduler}
  ports: [{port: 80, targetPort: 8080}]
