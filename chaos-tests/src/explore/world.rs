//! The cluster of one run with its surroundings, and the clients through which operations act on it.

use std::{collections::BTreeMap, fmt::Display, fs, io, path::Path, process::Command};

use boss_base::tasks::Tasks;
use boss_proto::{object::Resource, v1};
use serde_json::{Value, json};

use super::{
    fault::{Fault, Guarantee, symptom},
    model::{Model, TENANTS, Webhook, tenant},
    surroundings::{
        hosts::Host,
        image,
        lifecycle_receiver::{self, LifecycleReceiver},
        throttle::Throttle,
        webhooks::{self, Webhooks},
    },
};
use crate::{
    bossctl_run::{Bossctl, Output, RunningCommand},
    bucket::Bucket,
    cluster::{Cluster, Spec},
    criu,
    docker::{self, Docker},
    moves::{configure_criu, wait_for_hibernation},
    net::namespaces::run,
    registry::{Registry, RegistryAuth},
    serve::Serve,
    vms,
};

/// The number of nodes.
pub(super) const NODES: usize = 2;
/// The StorageClass with a snapshot schedule.
pub(super) const SCHEDULED_CLASS: &str = "scheduled";
/// The name of each tenant's Secret.
pub(super) const SECRET: &str = "api";
/// The size of a node's disk.
const DISK_BYTES: u64 = 800 << 20;
/// The same with microVMs, whose checkpoints include a kernel's memory.
const MICROVM_DISK_BYTES: u64 = 3 << 30;
/// A command that takes this many times as long as a condition may counts as hanging.
const COMMAND_TIMEOUT_FACTOR: u32 = 3;

/// A running cluster, and what is expected of it.
pub(super) struct World {
    pub(super) model: Model,
    /// The commands so far.
    pub(super) commands: Vec<String>,
    pub(super) hosts: Vec<Host>,
    pub(super) throttle: Throttle,
    pub(super) webhooks: Webhooks,
    pub(super) lifecycle_receiver: LifecycleReceiver,
    /// The number of values that [`World::token`] has returned.
    tokens: usize,
    /// The `bossctl serve` of each tenant that has used Docker's or E2B's API.
    serves: BTreeMap<&'static str, Serve>,
    pub(super) reverse_forwards: BTreeMap<&'static str, super::operations::reverse::Forward>,
    /// The image of the tenants' sandboxes.
    pub(super) image: String,
    /// The clients of the tenants that have logged in. The others act as the administrator.
    pub(super) logins: BTreeMap<&'static str, Bossctl>,
    pub(super) bossctl: Bossctl,
    tasks: Tasks,
    pub(super) bucket: Bucket,
    pub(super) registry: Registry,
    pub(super) cluster: Cluster,
}

impl World {
    /// Starts a server, the nodes and a bucket. Call it within new namespaces.
    pub(super) async fn start(has_microvms: bool) -> io::Result<Self> {
        run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let missing = || io::Error::other("a tool is missing: run `make deps` as root");
        let bucket = Bucket::start().await.ok_or_else(missing)?;
        let tasks = Tasks::new();
        let throttle = Throttle::start(&tasks, bucket.address()).await?;
        let mut cluster = Cluster::prepare(Spec { nodes: NODES, ..Spec::default() });
        let config = cluster.layout().server_directory(cluster.addresses(1)).join("server.toml");
        let section =
            bucket.server_config().replace(&bucket.address(), &throttle.address.to_string());
        let sections = section + lifecycle_receiver::SERVER_CONFIG;
        fs::write(&config, fs::read_to_string(&config)? + &sections)?;
        configure_criu(&cluster, &criu::program().ok_or_else(missing)?);
        if has_microvms {
            // The KVM self-test takes seconds after each boot where KVM does not work.
            let has_kvm = std::env::var_os("BOSS_TEST_KVM").is_some();
            let accelerator = if has_kvm { "kvm" } else { "emulation" };
            cluster
                .configure_nodes(&format!("[providers.microvm]\naccelerator = '{accelerator}'\n"));
        }
        let registry = Registry::start(RegistryAuth::Password).await?;
        registry.configure_nodes(&cluster)?;
        let mut hosts = Vec::new();
        let disk_bytes = if has_microvms { MICROVM_DISK_BYTES } else { DISK_BYTES };
        for index in 0..NODES {
            let mut host = Host::new(&cluster, index, disk_bytes)?;
            host.boot(&mut cluster).await?;
            hosts.push(host);
        }
        let webhooks = Webhooks::start(&tasks, &cluster).await?;
        let cluster = cluster.bring_up().await;
        let mut world = Self {
            model: Model { has_microvms, ..Model::default() },
            commands: Vec::new(),
            hosts,
            throttle,
            webhooks,
            lifecycle_receiver: LifecycleReceiver::start(&tasks).await?,
            tokens: 0,
            serves: BTreeMap::new(),
            reverse_forwards: BTreeMap::new(),
            image: image::NAME.to_owned(),
            logins: BTreeMap::new(),
            bossctl: Bossctl::of(&cluster),
            tasks,
            bucket,
            registry,
            cluster,
        };
        world.wait_for_providers().await;
        image::write(&world.bossctl.home().join("probe.tar"), 0)?;
        world.create_tenants().await.map_err(|fault| io::Error::other(fault.to_string()))?;
        Ok(world)
    }

    /// Waits until the self-tests of all nodes have passed.
    pub(super) async fn wait_for_providers(&self) {
        wait_for_hibernation(&self.cluster, NODES).await;
        for index in (0..NODES).filter(|_| self.model.has_microvms) {
            vms::wait_for_provider_of(&self.cluster, index, "microvm", |provider| provider.healthy)
                .await;
        }
    }

    async fn create_tenants(&mut self) -> Result<(), Fault> {
        self.must("", "image import probe.tar").await?;
        let snapshots = json!({ "schedule": "@every 5s", "retain": 2, "restoreOnNodeLoss": true });
        self.apply("", object("StorageClass", SCHEDULED_CLASS, json!({ "snapshots": snapshots })))
            .await?;
        for tenant in TENANTS {
            self.must("", &format!("create namespace {tenant}")).await?;
            self.create_secret(tenant).await?;
            let key =
                json!({ "type": "boss.dev/webhook", "stringData": { "secret": "k".repeat(32) } });
            self.apply(tenant, object("Secret", "events", key)).await?;
            let spec = json!({ "url": self.lifecycle_receiver.url, "secretName": "events" });
            self.apply(tenant, object("LifecycleWebhook", "events", json!({ "spec": spec })))
                .await?;
        }
        Ok(())
    }

    pub(super) async fn create_secret(&mut self, tenant: &'static str) -> Result<(), Fault> {
        let data = json!({ "stringData": { "key": "the-value" } });
        self.apply(tenant, object("Secret", SECRET, data)).await?;
        self.model.deleted_secrets.remove(tenant);
        Ok(())
    }

    /// Returns a value that is unique in this run.
    pub(super) fn token(&mut self) -> String {
        self.tokens += 1;
        format!("t{}", self.tokens)
    }

    /// Adds a comment to the commands.
    pub(super) fn note(&mut self, text: impl Display) {
        self.commands.push(format!("# {text}"));
    }

    /// The name of the slot's sandbox.
    pub(super) fn name(&self, slot: usize) -> String {
        self.model.sandboxes[&slot].name.clone()
    }

    /// The client that runs the commands in a namespace.
    pub(super) fn client(&self, namespace: &str) -> &Bossctl {
        self.logins.get(namespace).unwrap_or(&self.bossctl)
    }

    /// Starts `bossctl` with the words of a line, in a namespace unless that is empty.
    pub(super) fn spawn(
        &mut self,
        namespace: &str,
        line: &str,
        input: Option<&str>,
    ) -> RunningCommand {
        let line =
            if namespace.is_empty() { line.to_owned() } else { format!("-n {namespace} {line}") };
        let redirect = input.map(|input| format!(" <<<'{input}'")).unwrap_or_default();
        self.commands.push(format!("bossctl {line}{redirect}"));
        self.client(namespace).start(&line.split(' ').collect::<Vec<_>>(), input)
    }

    /// Runs `bossctl`, which may fail.
    pub(super) async fn run(&mut self, namespace: &str, line: &str) -> Result<Output, Fault> {
        let command = self.spawn(namespace, line, None);
        self.finish(command).await
    }

    /// Runs `bossctl`, which must succeed, and returns its standard output.
    pub(super) async fn must(&mut self, namespace: &str, line: &str) -> Result<String, Fault> {
        let output = self.run(namespace, line).await?;
        if output.code == 0 { Ok(output.stdout) } else { Err(unexplained(&output)) }
    }

    /// Runs `bossctl`, and returns its standard output, or `None` if it was refused for one of
    /// these `reasons`, or for one that the surroundings give.
    pub(super) async fn attempt(
        &mut self,
        namespace: &str,
        line: &str,
        reasons: &[&str],
    ) -> Result<Option<String>, Fault> {
        let output = self.run(namespace, line).await?;
        self.explain(namespace, output, reasons)
    }

    /// Applies a manifest. Returns whether it was accepted, as [`World::attempt`] does.
    pub(super) async fn apply(&mut self, namespace: &str, manifest: Value) -> Result<bool, Fault> {
        let command = self.spawn(namespace, "apply -f -", Some(&manifest.to_string()));
        let output = self.finish(command).await?;
        Ok(self.explain(namespace, output, &[])?.is_some())
    }

    /// Like [`World::attempt`], with the docker CLI.
    pub(super) async fn docker(
        &mut self,
        slot: usize,
        line: &str,
    ) -> Result<Option<String>, Fault> {
        self.serve(slot).await;
        self.commands.push(format!("docker {line}"));
        let cli =
            docker::client(&self.cluster, &self.serves[tenant(slot)], Docker::path("bin/docker"));
        let config = (self.logins.get(tenant(slot)))
            .map(|login| format!("--config={}/.docker", login.home().display()));
        let args: Vec<_> = config.as_deref().into_iter().chain(line.split(' ')).collect();
        let output = self.finish(cli.start(&args, None)).await?;
        self.explain(tenant(slot), output, &[])
    }

    /// Like [`World::attempt`], with a request to E2B's API.
    pub(super) async fn e2b(
        &mut self,
        slot: usize,
        request: &str,
        body: Value,
        reasons: &[&str],
    ) -> Result<Option<Value>, Fault> {
        self.serve(slot).await;
        let (method, path) = request.split_once(' ').expect("a request has a method and a path");
        self.commands.push(format!("curl -X {method} --json '{body}' \"$E2B_API_URL{path}\""));
        let url = format!("{}{path}", self.serves[tenant(slot)].url());
        let curl = Bossctl::of(&self.cluster).with_program("curl".into(), Vec::new());
        let body = body.to_string();
        let args =
            ["-s", "--fail-with-body", "--noproxy", "*", "-X", method, "--json", &body, &url];
        let output = self.finish(curl.start(&args, None)).await?;
        let output = Output { stderr: output.stdout.clone(), ..output };
        let response = self.explain(tenant(slot), output, reasons)?;
        Ok(response.map(|text| serde_json::from_str(&text).unwrap_or_default()))
    }

    async fn serve(&mut self, slot: usize) {
        let tenant = tenant(slot);
        if !self.serves.contains_key(tenant) {
            let bossctl = if self.logins.contains_key(tenant) {
                super::operations::logins::create_client(self, tenant)
                    .expect("the run directory is writable")
            } else {
                Bossctl::of(&self.cluster)
            };
            self.serves.insert(tenant, Serve::start_with(bossctl, &["-n", tenant]).await);
        }
        self.note(format!("with the variables of: bossctl -n {tenant} serve"));
    }

    /// Waits for the last command.
    pub(super) async fn finish(&mut self, command: RunningCommand) -> Result<Output, Fault> {
        if command.process().wait(COMMAND_TIMEOUT_FACTOR * super::checks::timeout()).await.is_err()
        {
            let line = self.commands.last().cloned().unwrap_or_default();
            let verb: Vec<_> =
                line.split(' ').filter(|word| !TENANTS.contains(word)).take(3).collect();
            let summary = format!("`{}` does not return", verb.join(" ").replace("-n ", ""));
            return Err(Guarantee::DoesWhatItSays.violated(summary, command.stderr()));
        }
        let output = command.wait().await;
        if let Some(line) = output.stderr.lines().next().filter(|_| output.code != 0) {
            self.note(line);
        }
        Ok(output)
    }

    /// Returns the standard output of a command that has succeeded, and `None` for one that was
    /// refused for a reason that holds.
    pub(super) fn explain(
        &self,
        namespace: &str,
        output: Output,
        reasons: &[&str],
    ) -> Result<Option<String>, Fault> {
        if output.code == 0 {
            return Ok(Some(output.stdout));
        }
        let surroundings = [
            (self.model.quotas.contains(namespace), "quota"),
            (self.model.webhooks.get(namespace) == Some(&Webhook::Deny), webhooks::NAME),
            (self.model.is_disk_filled, "disk"),
            (self.model.is_disk_filled, "space"),
            (self.model.is_bucket_throttled, "bucket"),
        ];
        let holding = surroundings.iter().filter(|(holds, _)| *holds).map(|(_, reason)| reason);
        let message = output.stderr.to_lowercase();
        if holding.chain(reasons).any(|reason| message.contains(&reason.to_lowercase())) {
            return Ok(None);
        }
        Err(unexplained(&output))
    }

    /// The objects of a kind in a namespace.
    pub(super) async fn list<T: Resource>(&self, namespace: &str) -> Vec<T> {
        let api = self.cluster.admin();
        self.cluster
            .wait("the server lists objects", async || api.list::<T>(namespace).await)
            .await
            .0
    }

    pub(super) async fn get<T: Resource>(&self, namespace: &str, name: &str) -> Option<T> {
        self.list::<T>(namespace).await.into_iter().find(|object| meta(object).name == name)
    }

    /// The current pod of the slot's sandbox.
    pub(super) async fn pod(&self, slot: usize) -> Option<v1::Pod> {
        self.get(tenant(slot), &self.name(slot)).await
    }

    /// The Warning events about the objects with this name.
    pub(super) async fn warnings(&self, namespace: &str, name: &str) -> Vec<v1::Event> {
        let mut events = self.list::<v1::Event>(namespace).await;
        events.retain(|event| {
            event.r#type == "Warning"
                && event.involved_object.iter().any(|object| object.name == name)
        });
        events
    }

    /// Saves the logs, the objects and the image.
    pub(super) async fn write_report(&self, directory: &Path) -> io::Result<()> {
        self.cluster.copy_logs(directory)?;
        for (file, line) in [
            ("events.txt", "events -A"),
            ("objects.yaml", "get pods,pvc,podsnapshots,storagesnapshots -A -o yaml"),
            ("volumes.txt", "volume ls -A"),
        ] {
            let output = self.bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
            fs::write(directory.join(file), output.stdout + &output.stderr)?;
        }
        image::write(&directory.join("probe.tar"), 0)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// A manifest with these further fields.
pub(super) fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = "boss.dev/v1".into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// The metadata of a stored object.
pub(super) fn meta<T: Resource>(object: &T) -> &v1::ObjectMeta {
    object.metadata().expect("stored objects have metadata")
}

/// The fault of a command that has failed although nothing stood in its way.
pub(super) fn unexplained(output: &Output) -> Fault {
    Guarantee::DoesWhatItSays
        .violated(format!("refused: {}", symptom(&output.stderr)), &output.stderr)
}
