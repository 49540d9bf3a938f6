# An infra component of fast-sandbox: a helper program that is added to a sandbox without changing the sandbox's image.
# The same fields work in the template of a SandboxPool.
#
# `bossctl dev up --example` builds localhost/shell, which stands in for both images here. Link a real helper statically,
# because it runs with the libraries of the sandbox's image.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: with-infra
spec:
  sandboxClass: container
  terminationGracePeriodSeconds: 1
  volumes:
    # The artifact.
    - name: file-server
      image: {reference: localhost/shell, pullPolicy: Never}
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: [sleep, "3600"]
      volumeMounts:
        - {name: file-server, mountPath: /.infra/file-server}
      # The process. It must detach, because the container is not ready until the hook returns.
      # The fork of a microVM runs the hook again while the helper still runs, and loses its open files in volumes.
      # So the hook checks first, and runs a copy.
      lifecycle:
        postStart:
          exec:
            command:
              - /.infra/file-server/bin/busybox
              - sh
              - -ec
              - |
                helper=/.infra/file-server/bin/busybox
                if $helper nc 127.0.0.1 8080 </dev/null; then exit; fi
                $helper cp $helper /.infra/busybox
                /.infra/busybox httpd -p 8080 -h /etc
      # The endpoint, for port-forward and the sandbox proxy.
      ports:
        - {name: file-server, containerPort: 8080}
      # The health check.
      readinessProbe:
        httpGet: {port: file-server, path: /hostname}
        periodSeconds: 1
