# A backup every night: docs/topics/kubernetes.md. It needs a Secret `books-backup` with the `password`
# of the user `backup`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: books-backup
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 80Gi}}  # seven dumps, and the one that is being written
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: books-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          securityContext:
            runAsNonRoot: true
            fsGroup: 1000
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: dump
              image: books:1
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              command: [sh, -c, 'dqlite-py dump - "/backup/$(date +%a).db" --check']
              env:
                - name: DQLITE_URL
                  value: dqlite://backup@books-0.books:9001/books?host=books-1.books:9001&host=books-2.books:9001
                - name: DQLITE_PASSWORD
                  valueFrom: {secretKeyRef: {name: books-backup, key: password}}
              volumeMounts: [{name: backup, mountPath: /backup}]
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: books-backup}
