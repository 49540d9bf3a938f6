apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: socket, port: 81, targetPort: 8081}
  - {name: silent, port: 82, targetPort: 8082}
  - {name: loopback, port: 83, targetPort: 8083}
---
apiVersion: v1
kind: Service
metadata: {name: node}
spec:
  selector: {app: node}
  ports: [{name: declared, port: 9080}, {name: undeclared, port: 9081}]
---
apiVersion: v1
kind: Service
metadata: {name: external}
spec: {type: ExternalName, externalName: web.default.svc.cluster.local, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: node, labels: {app: node}}
spec:
  network: {mode: host}
  terminationGracePeriodSeconds: 1
  containers:
  - image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'echo node > /index.html; busybox httpd -p 9081 -h /; exec busybox httpd -f -p 9080 -h /']
    ports: [{containerPort: 9080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.example], secretName: tls}]
  rules:
  - host: shop.example
    http:
      paths:
      - {path: /, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /cgi-bin, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
      - {path: /socket, pathType: Exact, backend: {service: {name: web, port: {name: socket}}}}
      - {path: /silent, pathType: Exact, backend: {service: {name: web, port: {name: silent}}}}
      - {path: /loopback, pathType: Exact, backend: {service: {name: web, port: {name: loopback}}}}
      - {path: /absent, pathType: Exact, backend: {service: {name: absent, port: {number: 80}}}}
      - {path: /external, pathType: Exact, backend: {service: {name: external, port: {number: 8080}}}}
  - host: '*.node.example'
    http:
      paths:
      - {path: /, pathType: Exact, backend: {service: {name: node, port: {name: declared}}}}
      - {path: /index.html, pathType: Exact, backend: {service: {name: node, port: {name: undeclared}}}}
