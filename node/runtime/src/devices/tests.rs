//! Tests of the CDI devices of a node.

use std::{fs, os::unix::fs::symlink};

use boss_sandbox::container::Link;

use super::*;

/// A file in the format of `nvidia-ctk cdi generate`, with ordinary device nodes.
const FILE: &str = r#"
cdiVersion: 0.5.0
kind: nvidia.com/gpu
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [{path: /dev/nvidiactl, hostPath: /dev/null}]
  mounts: [{hostPath: DIR/libcuda.so.550.1, containerPath: /usr/lib/libcuda.so.550.1, options: [ro, bind]}]
  hooks:
  - {hookName: createContainer, path: /usr/bin/nvidia-ctk, args: [nvidia-ctk, hook, update-ldcache, --folder, /usr/lib]}
  - hookName: createContainer
    path: /usr/bin/nvidia-cdi-hook
    args: [nvidia-cdi-hook, create-symlinks, --link, "libcuda.so.1::/usr/lib/libcuda.so"]
devices:
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/zero}]}}
- {name: "1", containerEdits: {deviceNodes: [{path: /dev/nvidia1, hostPath: /dev/full}]}}
- {name: GPU-aa, containerEdits: {deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/zero}]}}
- {name: all, containerEdits: {deviceNodes: [{path: /dev/zero}, {path: /dev/full}]}}
- {name: gone, containerEdits: {deviceNodes: [{path: /dev/no-such-device}]}}
- {name: read-only, containerEdits: {deviceNodes: [{path: /dev/random, permissions: r}]}}
- {name: hooked, containerEdits: {hooks: [{hookName: createRuntime, path: /bin/other}]}}
"#;

fn load(dir: &Path) -> Devices {
    fs::write(dir.join("gpu.yaml"), FILE.replace("DIR", dir.to_str().unwrap())).unwrap();
    fs::write(dir.join("broken.json"), "{").unwrap();
    let gpu_kinds = vec!["nvidia.com/gpu".to_owned()];
    Devices::load(&config::Devices { cdi_dirs: vec![dir.to_owned()], gpu_kinds })
}

#[test]
fn each_usable_gpu_counts_once_and_shares_the_driver_with_the_others() {
    let dir = tempfile::tempdir().unwrap();
    symlink("libcuda.so.550.1", dir.path().join("libcuda.so.1")).unwrap();
    let devices = load(dir.path());
    assert_eq!(devices.names(), ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]);
    let (_, edits) = devices.allocate(dir.path(), 2).unwrap();
    let nodes: Vec<_> = edits.nodes.iter().map(|node| node.target.to_str().unwrap()).collect();
    assert_eq!(nodes, ["/dev/nvidiactl", "/dev/nvidia0", "/dev/nvidia1"]);
    assert_eq!((edits.mounts.len(), edits.env.len()), (1, 1));
    assert_eq!(edits.library_dirs, ["/usr/lib"]);
    let link = |path: &str, target: &str| Link { path: path.into(), target: target.into() };
    let soname = link("/usr/lib/libcuda.so.1", "/usr/lib/libcuda.so.550.1");
    assert_eq!(edits.links, [soname, link("/usr/lib/libcuda.so", "libcuda.so.1")]);
}

#[test]
fn a_device_is_held_until_its_sandbox_exits_even_across_agent_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| dir.path().join(name));
    [&a, &b, &c].iter().for_each(|sandbox| fs::create_dir(sandbox).unwrap());
    let devices = load(dir.path());
    let allocate_one = |devices: &Devices, sandbox: &Path| {
        devices.allocate(sandbox, 1).map(|allocation| allocation.0)
    };
    let devices_a = allocate_one(&devices, &a).unwrap();
    let devices_b = allocate_one(&devices, &b).unwrap();
    assert_ne!(devices_a, devices_b);
    assert_eq!(
        allocate_one(&devices, &c),
        Err(NotEnoughDevices { requested: 1, free: 0, total: 2 })
    );
    fs::write(a.join(files::EXIT), "").unwrap();
    assert_eq!(allocate_one(&devices, &c).unwrap(), devices_a);

    let restarted = load(dir.path());
    for (sandbox, names) in [(&c, &devices_a), (&b, &devices_b), (&a, &devices_a)] {
        restarted.adopt(sandbox, names);
    }
    assert!(allocate_one(&restarted, dir.path()).is_err());
}

/// A spec whose only device is `all`, as on WSL 2, with this hook of NVIDIA's toolkit.
fn single_device(node: &str, hook: &str) -> String {
    format!(
        "kind: nvidia.com/gpu
devices: [{{name: all, containerEdits: {{deviceNodes: [{{path: /dev/dxg, hostPath: {node}}}]}}}}]
containerEdits: {{hooks: [{{path: /usr/bin/nvidia-cdi-hook, args: [nvidia-cdi-hook, {hook}]}}]}}"
    )
}

#[test]
fn a_gpu_that_appears_later_is_found_whichever_hooks_the_toolkit_adds() {
    let dir = tempfile::tempdir().unwrap();
    let gpu_kinds = vec!["nvidia.com/gpu".to_owned()];
    let devices = Devices::load(&config::Devices { cdi_dirs: vec![dir.path().into()], gpu_kinds });
    let write =
        |node, hook| fs::write(dir.path().join("a.yaml"), single_device(node, hook)).unwrap();
    write("/dev/no-such-device", "chmod");
    assert!(devices.reload());
    assert!(devices.problem().unwrap().contains("/dev/no-such-device"));
    for hook in
        ["update-application-profile", "of-a-later-release", "create-symlinks, '--link=a::/b'"]
    {
        write("/dev/zero", hook);
        assert!(devices.reload() && !devices.reload(), "{hook}");
        assert_eq!(
            (devices.names(), devices.problem()),
            (vec!["nvidia.com/gpu=all".to_owned()], None)
        );
    }
    let (_, edits) = devices.allocate(dir.path(), 1).unwrap();
    assert_eq!(edits.links, [Link { path: "/b".into(), target: "a".into() }]);
}
