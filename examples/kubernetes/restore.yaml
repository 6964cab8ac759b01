# A pod with the dumps of backup.yaml and the cluster's secret, in which to run `restore`:
# docs/topics/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: books-restore
spec:
  terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM
  securityContext:
    runAsNonRoot: true
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: books:1
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      command: [sleep, infinity]
      env:
        - name: DQLITE_SECRET
          valueFrom: {secretKeyRef: {name: books, key: secret}}
      volumeMounts: [{name: backup, mountPath: /backup}]
  volumes:
    - name: backup
      persistentVolumeClaim: {claimName: books-backup}
