//! Prepares a build: chooses its node, resolves its base images, and hashes its context files.

use std::collections::{BTreeMap, HashMap};

use boss_dockerfile::{
    CopySource, Dockerfile, ImageConfig, ImageUse, Operation, Options, Planned, Source, Stage,
};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots,
    v1::{self, build_call::Body},
};
use boss_server_admission::image_keys;
use boss_server_objects::builds;
use boss_server_sessions::{builds::choose_node, images};
use bytes::Bytes;
use futures_util::FutureExt;

use super::{builder::Builder, cache::Snapshot, engine::is_node_ready, failure::Failure, stages};

/// The node label with the CPU architecture.
pub(super) const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";
/// The maximum number of steps in all stages, which bounds the size of the status.
const STEPS_MAX: usize = 1_000;

/// Everything that is known before the first step runs.
#[derive(Default)]
pub(super) struct Plan {
    /// Runs the steps that need no pod, and is preferred for the others.
    pub(super) node: String,
    pub(super) architecture: String,
    pub(super) stages: Vec<Stage>,
    /// The images, by their reference in the Dockerfile.
    pub(super) images: HashMap<String, BaseImage>,
    /// The digest of the context files that an operation reads, by the operation's JSON.
    pub(super) checksums: HashMap<String, String>,
    /// The origin of `spec.source`.
    pub(super) pulled: Option<v1::PulledImage>,
}

/// An image that a Dockerfile refers to.
pub(super) enum BaseImage {
    Snapshot(Snapshot),
    /// A pulled or imported image.
    OnNode(v1::BaseImageCall),
    /// The digests of uploaded layers.
    Layers(Vec<String>),
}

impl Builder {
    pub(super) async fn plan(&self) -> Result<Plan, Failure> {
        let mut plan = Plan { node: self.choose_node()?, ..Plan::default() };
        let node = self.engine.get(&Key::cluster(Kind::Node, &*plan.node));
        let label = node.and_then(|node| node.metadata().labels.get(ARCHITECTURE_LABEL).cloned());
        plan.architecture = label.unwrap_or_default();
        if let Some(source) = &self.spec.source {
            return self.with_timeout(self.plan_source(plan, source).boxed()).await;
        }
        let dockerfile = Dockerfile::parse(&self.spec.dockerfile)?;
        let options = self.options(&plan);
        let mut configs = BTreeMap::new();
        plan.stages = loop {
            let images = match dockerfile.plan(&options, &configs)? {
                Planned::Ready(ready) => break ready.stages,
                Planned::NeedsImages(images) => images,
            };
            for image in images {
                let resolving = self.resolve_image(&plan.node, &image.reference).boxed();
                let resolved = self.with_timeout(resolving).await;
                let (base, config) = resolved.map_err(|failure| unavailable(&image, failure))?;
                configs.insert(image.reference.clone(), config);
                plan.images.insert(image.reference, base);
            }
        };
        check_size(&plan.stages)?;
        plan.checksums = self.checksums(&plan).await?;
        Ok(plan)
    }

    fn options(&self, plan: &Plan) -> Options {
        Options {
            build_args: self.spec.build_args.clone(),
            target: self.spec.target.clone(),
            secrets: self.secrets.ids.clone(),
            named_contexts: self.spec.named_contexts.clone(),
            architecture: plan.architecture.clone(),
        }
    }

    /// Without its context's node, a build can still finish if no step reads the context.
    fn choose_node(&self) -> Result<String, Failure> {
        let view = self.engine.view();
        let context_node = self.spec.context.as_ref().map(|context| context.node_name.clone());
        let key = self.spec.source.as_ref().map_or(&self.spec.dockerfile, |source| &source.image);
        let selector = &self.pod.node_selector;
        let message =
            "no Ready node can run the build: see `bossctl get nodes`, and check the node selector";
        context_node
            .filter(|node| is_node_ready(&view, node))
            .or_else(|| choose_node(&view, &self.key.namespace, key, selector))
            .ok_or_else(|| Failure::transient("NoNode", message))
    }

    async fn resolve_image(
        &self,
        node: &str,
        image: &str,
    ) -> Result<(BaseImage, ImageConfig), Failure> {
        if let Some(name) = self.snapshot_name(image)? {
            return self.resolve_snapshot(&name).await;
        }
        self.pull_image(node, image).await.map(|(base, config, _)| (base, config))
    }

    pub(super) async fn pull_image(
        &self,
        node: &str,
        image: &str,
    ) -> Result<(BaseImage, ImageConfig, Option<v1::PulledImage>), Failure> {
        let call = v1::BaseImageCall {
            image: image.to_owned(),
            docker_configs: self.docker_configs(),
            always_pull: self.spec.pull,
            keep_imported: self.spec.source.is_some(),
            image_keys: self.image_keys(),
            digest: String::new(),
        };
        let answer =
            self.engine.call(node, &self.key.namespace, Body::Inspect(call.clone())).await?;
        if !call.image_keys.is_empty() && !answer.verified {
            let message = format!("node {node} cannot verify signatures: upgrade its agent");
            return Err(Failure::new("InvalidBaseImage", message));
        }
        let content = answer.content.unwrap_or_default();
        let config = parse_config(&content)?;
        let call = v1::BaseImageCall { digest: content.digest, always_pull: false, ..call };
        Ok((BaseImage::OnNode(call), config, answer.pulled))
    }

    fn image_keys(&self) -> Vec<String> {
        image_keys::required(&self.engine.view(), &self.key.namespace)
    }

    fn snapshot_name(&self, image: &str) -> Result<Option<String>, Failure> {
        let view = self.engine.view();
        let tag = builds::find_tag(&view, &self.key.namespace, image);
        let tagged = tag.and_then(builds::tagged_snapshot).filter(|_| self.image_keys().is_empty());
        // A registry's image of the same name could be a stranger's.
        if let Some(name) = tagged.filter(|_| !builds::uses_tags(&self.pod)) {
            let message = format!(
                "a build with access to its node, as with --network host, does not use built images by name: write {}, or remove the name",
                snapshots::image(name)
            );
            return Err(Failure::new("InvalidBaseImage", message));
        }
        Ok(snapshots::name_of(image).or(tagged).map(str::to_owned))
    }

    pub(super) async fn resolve_snapshot(
        &self,
        name: &str,
    ) -> Result<(BaseImage, ImageConfig), Failure> {
        let missing = || {
            let message = format!("snapshot {name} not found: see `bossctl get snapshots`");
            Failure::new("InvalidBaseImage", message)
        };
        let record = self.engine.get(&self.key_of(Kind::PodSnapshot, name)).ok_or_else(missing)?;
        let snapshot = v1::PodSnapshot::from_object(&record.object).ok_or_else(missing)?;
        let unsigned = image_keys::snapshot_obstacle(snapshot, &self.image_keys());
        if let Some(obstacle) = snapshots::obstacle(snapshot).or(unsigned) {
            return Err(Failure::new("InvalidBaseImage", obstacle));
        }
        let content = snapshot.status.as_ref().and_then(|status| status.content.as_ref());
        let content = content.ok_or_else(missing)?;
        if !content.files.is_empty() {
            let message = format!("snapshot {name} holds a VM's disk: use a container's snapshot");
            return Err(Failure::new("InvalidBaseImage", message));
        }
        let nodes = snapshot.status.as_ref().map_or(&[][..], |status| &status.nodes[..]);
        let node = nodes.iter().find(|node| is_node_ready(&self.engine.view(), node));
        let node = node.ok_or_else(|| Failure::node_lost(&nodes.join(", ")))?;
        let call = v1::BaseImageCall {
            image: snapshots::image(name),
            docker_configs: self.docker_configs(),
            ..Default::default()
        };
        let answer = self.engine.call(node, &self.key.namespace, Body::Inspect(call)).await?;
        let config = parse_config(&answer.content.unwrap_or_default())?;
        Ok((BaseImage::Snapshot(Snapshot::new(&record, content)), config))
    }

    /// Returns the credentials that a step's pod would have for pulling.
    fn docker_configs(&self) -> Vec<Bytes> {
        let sealer = &self.engine.context.sealer;
        images::docker_configs(&self.engine.view(), sealer, &self.key.namespace, &self.pod)
    }

    async fn checksums(&self, plan: &Plan) -> Result<HashMap<String, String>, Failure> {
        let (lines, operations): (Vec<u32>, Vec<String>) =
            context_reads(&plan.stages).into_iter().unzip();
        let Some(&line) = lines.first() else { return Ok(HashMap::new()) };
        let Some(context) = &self.spec.context else {
            let message = "the build has no context: give it a directory with the files";
            return Err(Failure::new("NoContext", message).at(line));
        };
        if context.node_name != plan.node {
            let node = &context.node_name;
            let message =
                format!("node {node} has the build context and is not Ready: build again");
            return Err(Failure::transient("NodeLost", message).at(line));
        }
        let context_digest = context.digest.clone();
        let call =
            Body::Checksum(v1::ChecksumCall { context_digest, operations: operations.clone() });
        let answer = self.engine.call(&plan.node, &self.key.namespace, call).boxed();
        let answer = self.with_timeout(answer).await.map_err(|failure| failure.at(line))?;
        Ok(operations.into_iter().zip(answer.digests).collect())
    }
}

/// Returns the line and the JSON of each operation that reads the context.
fn context_reads(stages: &[Stage]) -> Vec<(u32, String)> {
    let mut reads = Vec::new();
    for step in stages.iter().flat_map(|stage| &stage.steps) {
        let is_path = |source: &CopySource| matches!(source, CopySource::Path { .. });
        match &step.operation {
            Operation::Copy(copy)
                if copy.from == Source::Context && copy.sources.iter().any(is_path) =>
            {
                reads.push((step.line, to_json(&step.operation)));
            }
            Operation::Run(run) => {
                let copies = run.mounts.iter().filter_map(stages::context_copy);
                reads.extend(copies.map(|copy| (step.line, to_json(&copy))));
            }
            Operation::Copy(_) | Operation::Mkdir { .. } => {}
        }
    }
    reads
}

fn unavailable(image: &ImageUse, failure: Failure) -> Failure {
    let message = format!(
        "cannot use the image {:.255}: {}; check its name, or see `bossctl image ls`",
        image.reference, failure.message
    );
    Failure { reason: "InvalidBaseImage", message, line: image.line, ..failure }
}

fn check_size(stages: &[Stage]) -> Result<(), Failure> {
    let Some(step) = stages.iter().flat_map(|stage| &stage.steps).nth(STEPS_MAX) else {
        return Ok(());
    };
    let message = format!("the build has more than {STEPS_MAX} steps: combine instructions");
    Err(Failure::new("InvalidDockerfile", message).at(step.line))
}

fn parse_config(content: &v1::ImageContent) -> Result<ImageConfig, Failure> {
    #[derive(serde::Deserialize)]
    struct Image {
        config: Option<ImageConfig>,
    }
    let image: Image = serde_json::from_str(&content.config).map_err(|error| {
        let message = format!("the image's configuration is invalid ({error}): use another image");
        Failure::new("InvalidBaseImage", message)
    })?;
    Ok(image.config.unwrap_or_default())
}

pub(super) fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::json!(value).to_string()
}
