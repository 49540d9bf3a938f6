//! Starts a pod from the index of a private image, and injects a fault while most of its content is
//! still on another node. A read may wait, but never returns wrong bytes.

use boss_proto::v1;
use nix::sys::signal::Signal;

use super::{Done, Operation, kills};
use crate::{
    data_images::{self, DataImage},
    explore::{
        checks,
        fault::{Fault, Guarantee},
        model::Model,
        step::Step,
        surroundings::image,
        world::{World, meta, unexplained},
    },
    proc,
    process::kill_process,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("image-source-dead", applies, dead).on_cluster(),
    operation!("image-source-slow", applies, slow).on_cluster(),
    operation!("image-source-corrupt", applies, corrupt).on_cluster(),
    operation!("image-sources-lost", applies, lost).on_cluster(),
    operation!("image-reader-killed", applies, reader_killed).on_cluster(),
    operation!("image-without-login", applies, without_login).on_cluster(),
];

const POD: &str = "reader";

/// A pod in a namespace of its own, which the model does not know.
struct Reader {
    namespace: String,
    data: DataImage,
    index: v1::ImageIndex,
    /// The node of the pod, and the one that stores the image.
    node: usize,
    source: usize,
}

fn applies(model: &Model, _: usize) -> bool {
    !model.is_disk_filled && !model.is_bucket_throttled
}

impl Reader {
    async fn start(world: &mut World, step: Step) -> Result<Self, Fault> {
        let (node, source) = step.pick(0, &[(0, 1), (1, 0)]);
        let namespace = format!("data-{}", world.token());
        world.note(format!("push an image of random files as {namespace}:1"));
        let data = DataImage::push(&world.registry, &format!("{namespace}:1")).await;
        let data = data.expect("the registry runs");
        world.must("", &format!("create namespace {namespace}")).await?;
        let secret = data_images::log_in(&world.registry, world.bossctl.home());
        world.apply(&namespace, secret.expect("the run directory is writable")).await?;
        let line =
            format!("image prepare {} --node {}", data.name, world.cluster.node_name(source));
        world.must(&namespace, &line).await?;
        let is_uploaded = |index: &v1::ImageIndex| {
            let mut images =
                index.spec.iter().filter(|spec| spec.in_bucket).flat_map(|spec| &spec.image);
            images.any(|image| image.name.contains(&format!("/{namespace}@")))
        };
        let index = checks::eventually(async || {
            let index = world.list::<v1::ImageIndex>("").await.into_iter().find(is_uploaded);
            index.ok_or_else(|| {
                Guarantee::DoesWhatItSays.violated("an image is not in the bucket", "")
            })
        });
        let reader = Self { index: index.await?, namespace, data, node, source };
        reader.create_pod(world, &reader.namespace, &reader.data.name).await?;
        wait_for_status(world, &reader.namespace, "phase: \"Running\"").await?;
        reader.read(world, 0).await?;
        Ok(reader)
    }

    async fn create_pod(&self, world: &mut World, namespace: &str, data: &str) -> Done {
        let command = ["python3", "-Sc", "import time; time.sleep(3600)"];
        let pod = data_images::reader(
            POD,
            world.cluster.node_name(self.node),
            data,
            image::NAME,
            &command,
        );
        world.apply(namespace, pod).await.map(drop)
    }

    async fn read(&self, world: &mut World, file: usize) -> Done {
        let line = format!("exec {POD} -- python3 -Sc print(end=open('/data/{file}/file').read())");
        let output = world.run(&self.namespace, &line).await?;
        match output.code {
            0 if output.stdout == self.data.files[file] => Ok(()),
            0 => {
                Err(Guarantee::NoSilentLoss
                    .violated("a read of an image returns wrong bytes", file))
            }
            _ => Err(unexplained(&output)),
        }
    }

    fn corrupt(&self, world: &mut World, includes_bucket: bool) {
        world.note(format!(
            "overwrite the image's blobs on its node; in the bucket too: {includes_bucket}"
        ));
        data_images::corrupt(&world.hosts[self.source].disk, &meta(&self.index).name)
            .expect("the node stores the image");
        for spec in self.index.spec.iter().filter(|_| includes_bucket) {
            let objects = world.bucket.objects();
            for object in objects.iter().filter(|object| object.contains(&spec.scope)) {
                world.bucket.overwrite(object, "corrupt");
            }
        }
    }

    async fn finish(self, world: &mut World) -> Done {
        world.must("", &format!("delete namespace {}", self.namespace)).await?;
        world.must("", &format!("delete imageindex {}", meta(&self.index).name)).await.map(drop)
    }
}

async fn wait_for_status(world: &World, namespace: &str, text: &str) -> Done {
    checks::eventually(async || {
        let status =
            format!("{:?}", world.get::<v1::Pod>(namespace, POD).await.map(|pod| pod.status));
        let fault = Guarantee::DoesWhatItSays
            .violated("the reader of an image has another status", &status);
        if status.contains(text) { Ok(()) } else { Err(fault) }
    })
    .await
}

async fn dead(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    world.note("kill -9 the agent that stores the image, and start it again after the read");
    world.cluster.kill_node(reader.source);
    let result = reader.read(world, 3).await;
    world.cluster.start_node(reader.source);
    kills::wait_for_agents(world).await?;
    result.and(reader.read(world, 6).await)?;
    reader.finish(world).await
}

async fn slow(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    world.note("kill -STOP the agent that stores the image, until the read has ended");
    let agent = world.cluster.node(reader.source).expect("the agent runs").id();
    kill_process(agent, Signal::SIGSTOP);
    let result = reader.read(world, 3).await;
    kill_process(agent, Signal::SIGCONT);
    result.and(kills::wait_for_agents(world).await)?;
    reader.finish(world).await
}

async fn corrupt(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    reader.corrupt(world, step.flip(1));
    reader.read(world, 3).await?;
    reader.finish(world).await
}

async fn lost(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    reader.corrupt(world, true);
    world.note("delete the image's layer from the registry");
    data_images::remove_layers(&world.registry).await;
    // Concurrent reads must not keep each other waiting.
    let line = format!("exec {POD} -- python3 -Sc open('/data/6/file').read()");
    let _other_read = world.spawn(&reader.namespace, &line, None);
    match reader.read(world, 3).await {
        // The node has pulled the whole image, because its kernel cannot load lazily.
        Ok(()) => {}
        Err(fault) if fault.guarantee == Guarantee::NoSilentLoss => return Err(fault),
        Err(_) => {
            let text = format!("content of the image {}", reader.data.name.trim_end_matches(":1"));
            wait_for_status(world, &reader.namespace, &text).await?;
        }
    }
    reader.finish(world).await
}

async fn reader_killed(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    world.note("kill -9 the file server of the pod's node");
    let disk = world.hosts[reader.node].disk.display().to_string();
    for process in proc::descendants(&[std::process::id().cast_signed()]) {
        let command = proc::command_line(process.id.pid);
        if command.contains(&disk) && command.contains(" image-server ") {
            kill_process(process.id, Signal::SIGKILL);
        }
    }
    reader.read(world, 3).await?;
    world.note("kill -9 its agent, and start it again");
    world.cluster.kill_node(reader.node);
    world.cluster.start_node(reader.node);
    kills::wait_for_agents(world).await?;
    reader.read(world, 6).await?;
    world.must(&reader.namespace, &format!("delete pod {POD}")).await?;
    let node = world.cluster.node_name(reader.node).to_owned();
    world.must("", &format!("image pull {} --node {node}", reader.data.name)).await?;
    reader.finish(world).await
}

/// Another namespace names the image by its digest, on the node that has its content.
async fn without_login(world: &mut World, step: Step) -> Done {
    let reader = Reader::start(world, step).await?;
    let image = reader.index.spec.clone().and_then(|spec| spec.image).unwrap_or_default();
    reader.create_pod(world, "default", &image.name).await?;
    let refused = wait_for_status(world, "default", "refuses access").await;
    refused.map_err(|fault| Fault { guarantee: Guarantee::TenantsAreIsolated, ..fault })?;
    // The fallback to the registry must use the login of the pod that runs.
    reader.corrupt(world, true);
    reader.read(world, 3).await?;
    world.must("default", &format!("delete pod {POD}")).await?;
    reader.finish(world).await
}
