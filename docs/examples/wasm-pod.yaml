# A WebAssembly module that greets and exits. The node needs boss-wasm (`make wasm`). To need no registry, the module is in a
# ConfigMap, in the text format; usually the container names an image.
#
#   bossctl apply -f docs/examples/wasm-pod.yaml
#   bossctl logs wasm
#   bossctl delete -f docs/examples/wasm-pod.yaml
apiVersion: boss.dev/v1
kind: ConfigMap
metadata:
  name: wasm-hello
data:
  hello.wat: |
    (module
      (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
      (memory (export "memory") 1)
      (data (i32.const 0) "\10\00\00\00\10\00\00\00") ;; 16 bytes at address 16
      (data (i32.const 16) "hello from wasm\n")
      (func (export "_start")
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))
---
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: wasm
spec:
  sandboxClass: wasm
  volumes:
    - name: module
      configMap: {name: wasm-hello}
  containers:
    - name: main
      command: [/app/hello.wat]
      volumeMounts:
        - {name: module, mountPath: /app}
      resources:
        limits: {memory: 32Mi}
