# Runs shop.py. The ConfigMap `shop` has that program, and the URL from the manual.
apiVersion: v1
kind: Pod
metadata:
  name: shop
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: shop
      image: books:1
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      command: [python, -u, /shop/shop.py]
      env:
        - name: DQLITE_URL
          valueFrom: {configMapKeyRef: {name: shop, key: url}}
        - name: DQLITE_PASSWORD
          valueFrom: {secretKeyRef: {name: books-app, key: password}}
      volumeMounts: [{name: shop, mountPath: /shop}]
  volumes:
    - name: shop
      configMap: {name: shop}
