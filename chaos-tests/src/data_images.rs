//! Images of random files, for tests of lazy loading. A pod mounts one, and reads a file that it has
//! not read before after each fault.

use std::{fs, io, path::Path};

use serde_json::{Value, json};

use crate::{
    registry::{LOGIN, Registry},
    vms,
};

/// The name of the pull secret that [`reader`] uses if it exists.
pub const PULL_SECRET: &str = "registry-login";

/// An image with the text files `0/file` to `7/file`, of 2 MB each.
pub struct DataImage {
    /// Its reference.
    pub name: String,
    /// The contents of its files.
    pub files: Vec<String>,
}

impl DataImage {
    /// Pushes a new image. Its layer stays as `layer.tar` in the registry's directory.
    pub async fn push(registry: &Registry, name: &str) -> io::Result<Self> {
        let dir = registry.dir();
        let script = "for n in 0 1 2 3 4 5 6 7; do
            mkdir -p $n; head -c 1500000 /dev/urandom | base64 >$n/file; done; tar -cf layer.tar [0-7]";
        vms::run_script(dir, script, &[]).await;
        let files = (0..8).map(|number| fs::read_to_string(dir.join(format!("{number}/file"))));
        let files = files.collect::<io::Result<_>>()?;
        let name = registry.push(&format!("tarball:{}/layer.tar", dir.display()), name).await?;
        Ok(Self { name, files })
    }
}

/// Returns a pod on a node that mounts an image at `/data`.
#[must_use]
pub fn reader(name: &str, node: &str, data: &str, image: &str, command: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": {
            "nodeName": node, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
            "network": { "mode": "none" }, "imagePullSecrets": [{ "name": PULL_SECRET }],
            "volumes": [{ "name": "data", "image": { "reference": data } }],
            "containers": [{
                "name": "main", "image": image, "imagePullPolicy": "Never", "command": command,
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            }],
        },
    })
}

/// Logs in the `bossctl` that has this home directory, and returns the pull secret for pods.
pub fn log_in(registry: &Registry, home: &Path) -> io::Result<Value> {
    let login = json!({ "username": LOGIN.0, "password": LOGIN.1 });
    let config = json!({ "auths": { registry.name(): login } }).to_string();
    fs::create_dir_all(home.join(".docker"))?;
    fs::write(home.join(".docker/config.json"), &config)?;
    Ok(json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": PULL_SECRET },
        "type": "kubernetes.io/dockerconfigjson", "stringData": { ".dockerconfigjson": config },
    }))
}

/// Overwrites the blobs that a node stores for an ImageIndex with zeros.
pub fn corrupt(state_dir: &Path, index: &str) -> io::Result<()> {
    for entry in fs::read_dir(state_dir.join("images/packs/snapshots").join(index))? {
        let entry = entry?;
        if entry.file_name().len() == 64 {
            fs::write(entry.path(), vec![0; entry.metadata()?.len() as usize])?;
        }
    }
    Ok(())
}

/// Deletes the layers from the registry's storage. It still serves the manifests.
pub async fn remove_layers(registry: &Registry) {
    vms::run_script(registry.dir(), "find registry -name data -size +100k -delete", &[]).await;
}
