# Docker inside a sandbox. The privileges apply only to the microVM's kernel, so the namespace need not be privileged.
#
#   bossctl apply -f docs/examples/docker-in-microvm.yaml
#   bossctl wait --for=condition=Ready --timeout=5m pod/dind
#   bossctl exec dind -- docker compose up --build --detach
#   bossctl exec dind -- docker compose exec client wget -qO- http://web
#   bossctl delete -f docs/examples/docker-in-microvm.yaml
apiVersion: boss.dev/v1
kind: ConfigMap
metadata:
  name: dind-project
data:
  compose.yaml: |
    services:
      web:
        build:
          dockerfile_inline: |
            FROM busybox
            RUN mkdir /www && echo built in a microVM > /www/index.html
        command: [httpd, -f, -h, /www]
        ports: ["8080:80"]
      client:
        image: busybox
        command: [sleep, "3000"]
        depends_on: [web]
---
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: dind
spec:
  sandboxClass: microvm
  network:
    mode: nat
  volumes:
    - name: project
      configMap:
        name: dind-project
  containers:
    - name: main
      # The image must declare VOLUME /var/lib/docker, as this one does.
      image: docker:dind
      # dockerd waits only 15 seconds for a containerd of its own, which can be too short on a node without KVM.
      command:
        - sh
        - -c
        - |
          rm -rf /run/containerd /run/docker /run/docker.pid
          containerd &
          until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
          exec dockerd
      workingDir: /project
      securityContext:
        privileged: true
      resources:
        limits:
          cpu: 1
          memory: 1Gi
          disk: 4Gi
      volumeMounts:
        - name: project
          mountPath: /project
      startupProbe:
        exec:
          command: [sh, -c, "[ -S /var/run/docker.sock ] && docker version"]
        periodSeconds: 2
        timeoutSeconds: 60
        failureThreshold: 150
