//! Runs a real S3-compatible service (MinIO) on loopback, with one bucket, and injects its faults.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use boss_base::files;
use nix::sys::signal::Signal;

use crate::{
    binaries,
    cluster::{Cluster, WAIT_TIMEOUT},
    http,
    ports::{self, Port},
    process::{Exit, Process},
    run_dir::{self, RunDir},
    wait,
};

const PROGRAM: &str = "tools/minio/bin/minio";
const NAME: &str = "boss";
const ACCESS_KEY: &str = "boss-access";
/// The secret key that the service accepts.
pub const SECRET_KEY: &str = "boss-secret";

/// A bucket whose service is killed on drop.
pub struct Bucket {
    process: Option<Process>,
    port: Port,
    dir: RunDir,
}

impl Bucket {
    /// Starts the service with an empty bucket. Returns `None`, and reports the test as skipped, if
    /// MinIO is not installed.
    pub async fn start() -> Option<Self> {
        if !binaries::has_tool(PROGRAM) {
            boss_base::skip::missing("MinIO is missing: `make deps` installs it with micromamba");
            return None;
        }
        let dir = RunDir::create().expect("failed to create the bucket's directory");
        let port = ports::reserve(&run_dir::root().join("ports")).expect("a port is free");
        let mut bucket = Self { process: None, port, dir };
        fs::create_dir_all(bucket.data()).expect("failed to create the bucket");
        bucket.set_secret_key(SECRET_KEY);
        bucket.restart().await;
        Some(bucket)
    }

    /// Returns the `[bucket]` section of server.toml. More of its keys may be appended.
    #[must_use]
    pub fn server_config(&self) -> String {
        format!(
            "\n[bucket]\nendpoint = \"http://{}\"\nname = \"{NAME}\"\ncredentials = \"{}\"\n",
            self.address(),
            self.credentials().display()
        )
    }

    /// Gives the bucket, with more `keys` of its section, to every server that lacks it. It takes
    /// effect at the server's next start.
    pub fn configure(&self, cluster: &Cluster, keys: &str) {
        for id in cluster.server_ids() {
            let path = cluster.layout().server_directory(cluster.addresses(id)).join("server.toml");
            let text = fs::read_to_string(&path).expect("failed to read server.toml");
            if !text.contains("\n[bucket]\n") {
                fs::write(&path, format!("{text}{}{keys}\n", self.server_config()))
                    .expect("failed to write server.toml");
            }
        }
    }

    /// Replaces the secret key that the servers present.
    pub fn set_secret_key(&self, key: &str) {
        let text = format!("aws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {key}\n");
        files::write_atomic(&self.credentials(), text.as_bytes(), files::PRIVATE)
            .expect("failed to write the credentials");
    }

    /// Returns the sorted paths of all objects, such as `CLUSTER/namespaces/default/objects/NAME`.
    #[must_use]
    pub fn objects(&self) -> Vec<String> {
        let data = self.data();
        // MinIO stores each object as a directory with this file.
        let markers = files_below(&data).into_iter().filter(|file| file.ends_with("xl.meta"));
        let mut paths: Vec<_> = markers
            .filter_map(|file| Some(file.parent()?.strip_prefix(&data).ok()?.display().to_string()))
            .collect();
        paths.sort();
        paths
    }

    /// Returns the bytes that the objects take on disk.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        files_below(&self.data()).iter().flat_map(fs::metadata).map(|file| file.len()).sum()
    }

    /// Whether any stored file contains these bytes.
    #[must_use]
    pub fn contains(&self, text: &str) -> bool {
        let mut contents = files_below(&self.data()).into_iter().flat_map(fs::read);
        contents.any(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
    }

    /// Deletes an object.
    pub fn remove(&self, path: &str) {
        self.request("DELETE", &format!("{NAME}/{path}"), "");
    }

    /// Replaces the content of an object.
    pub fn overwrite(&self, path: &str, content: &str) {
        self.request("PUT", &format!("{NAME}/{path}"), content);
    }

    /// Sets the bucket's quota in bytes; 0 removes it.
    pub fn set_quota(&self, bytes: u64) {
        let quota = format!(r#"{{"quota": {bytes}, "size": {bytes}, "quotatype": "hard"}}"#);
        self.request("PUT", &format!("minio/admin/v3/set-bucket-quota?bucket={NAME}"), &quota);
    }

    /// Kills the service.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Starts the service again, with its data, and waits until it accepts writes.
    pub async fn restart(&mut self) {
        self.stop();
        let address = self.address();
        let log = File::create(self.dir.log("minio")).expect("failed to create the log");
        let mut command = Command::new(binaries::find_tool(PROGRAM));
        command
            .args(["server", "--quiet", "--address", &address])
            .arg(self.dir.path().join("data"));
        command.env_clear().env("HOME", self.dir.path()).envs([
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            ("MINIO_ROOT_USER", ACCESS_KEY),
            ("MINIO_ROOT_PASSWORD", SECRET_KEY),
        ]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.process = Some(Process::spawn(&mut command).expect("failed to start MinIO"));
        let is_ready = async || {
            let status = http::get_status(&address, "/minio/health/cluster").await;
            wait::holds(matches!(status, Ok(200)), format!("{status:?}"))
        };
        wait::or_fail(wait::until("MinIO is ready", WAIT_TIMEOUT, is_ready).await);
    }

    /// Freezes the service, so that it accepts connections but does not respond.
    pub fn pause(&self) {
        self.process.iter().for_each(|process| process.signal(Signal::SIGSTOP));
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.process.iter().for_each(|process| process.signal(Signal::SIGCONT));
    }

    fn request(&self, method: &str, path: &str, body: &str) {
        use sha2::{Digest, Sha256};
        let mut command = Command::new("curl");
        command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "30"]);
        command.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--request", method]);
        command.arg("--user").arg(format!("{ACCESS_KEY}:{SECRET_KEY}"));
        let hash = base16ct::lower::encode_string(&Sha256::digest(body));
        command.arg("--header").arg(format!("x-amz-content-sha256: {hash}"));
        command.args(["--data-raw", body, &format!("http://{}/{path}", self.address())]);
        let process = Process::spawn(command.stdin(Stdio::null())).expect("failed to run curl");
        assert_eq!(process.wait_blocking(), Exit::Code(0), "{method} {path}");
    }

    /// The service's host and port.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }

    fn credentials(&self) -> PathBuf {
        self.dir.path().join("credentials")
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data").join(NAME)
    }
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
