# For `kubectl apply -k`: adds the files of the folder server to kubernetes.yaml.
resources: [kubernetes.yaml]
configMapGenerator:
  - name: redlock
    files: [server/redis.conf, server/users.acl, server/start, server/repair, server/ready]
