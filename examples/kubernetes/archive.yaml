# Checks an archive every night, for Kubernetes: docs/topics/continuous-backup.md.
# The secret has the variables of the bucket.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: books-archive
spec:
  schedule: "0 4 * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: check
              image: books:1
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              command: [dqlite-py, history, "s3://backups/books", --check]
              envFrom: [{secretRef: {name: books-archive}}]
