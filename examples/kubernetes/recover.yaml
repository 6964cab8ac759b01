# A pod with one member's volume, in which to run `recover`: docs/topics/kubernetes.md.
# First scale the StatefulSet to 0, and wait until its pods are gone.
apiVersion: v1
kind: Pod
metadata:
  name: books-recover
spec:
  terminationGracePeriodSeconds: 1  # sleep ignores SIGTERM
  securityContext:
    runAsNonRoot: true
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: recover
      image: books:1
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      command: [sleep, infinity]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-books-2}  # the survivor's
