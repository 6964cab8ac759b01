# A cluster of three members, for Kubernetes: docs/guide/services.md. It needs a Secret `books`.
apiVersion: v1
kind: Service
metadata:
  name: books
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # members must find each other before they are ready
  selector: {app: books}
  ports: [{port: 9001}]
---
# Keeps a majority running when nodes are drained. It does not apply to rolling updates, which wait
# for a missing pod only with the feature gate MaxUnavailableStatefulSet.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: books
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: books}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: books
spec:
  serviceName: books
  replicas: 3  # to change it, follow docs/topics/kubernetes.md
  podManagementPolicy: Parallel  # the first pod becomes ready only together with the others
  selector:
    matchLabels: {app: books}
  template:
    metadata:
      labels: {app: books}
    spec:
      terminationGracePeriodSeconds: 30
      # A `restricted` namespace requires both security contexts, and an image with a numeric user.
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000  # lets the image's user write to the volume
        seccompProfile: {type: RuntimeDefault}
      # Keeps a majority running when a node fails. With fewer nodes than pods, remove it.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: books}
      containers:
        - name: member
          image: books:1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Members redirect clients to the leader's address. Without the namespace, that address
            # would lead into the client's own namespace.
            - name: DOMAIN  # members store their addresses, so keep this value in an existing cluster
              value: books.$(POD_NAMESPACE).svc
            - name: DQLITE_SECRET_FILE  # for the member, its probe, and `kubectl exec`
              value: /etc/books/secret
          command: [python, -m, dqlite_node, run]
          args:
            - --data-dir=/data
            - --address=$(POD_NAME).$(DOMAIN):9001
            - --bind=0.0.0.0:9001
            - --cluster=books-0.$(DOMAIN):9001,books-1.$(DOMAIN):9001,books-2.$(DOMAIN):9001
          # Succeeds when the member has caught up, so a rolling update waits for each replaced pod.
          # Add no liveness probe: the service restarts a crashed member itself, and this command
          # also fails while data is copied or there is no leader, where a restart does not help.
          readinessProbe:
            exec:
              command: [sh, -c, 'exec dqlite-py cluster ready "dqlite://$POD_NAME.$DOMAIN:9001/books"']
            timeoutSeconds: 5
          # The cache follows the memory limit; without a limit, set --cache-size. Pods that exceed
          # their request are evicted first.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/books, readOnly: true}
      volumes:
        # As a mounted file, the secret can be rotated without a restart. Allow two minutes for
        # each step of the rotation.
        - name: secret
          secret: {secretName: books, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
