# A cluster of three members, for Kubernetes: docs/guide/services.md. It needs a Secret `books`.
apiVersion: v1
kind: Service
metadata:
  name: books
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: books}
  ports: [{port: 9001}]
---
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
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: books}
  template:
    metadata:
      labels: {app: books}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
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
          readinessProbe:
            exec:
              command: [sh, -c, 'exec dqlite-py cluster ready "dqlite://$POD_NAME.$DOMAIN:9001/books"']
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/books, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: books, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
