//! Runs the stages of a build concurrently. A step waits only for the stages that it reads.

use boss_dockerfile::{Copy, CopySource, Mount, Operation, Source, Stage, has_wildcards};
use boss_proto::{builds::StepPhase, v1::BuildStepStatus};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::sync::watch;

use super::{
    builder::Builder,
    cache::Snapshot,
    failure::Failure,
    plan::{BaseImage, Plan},
    step::{Action, Step},
};

/// The size of a script that fits into a pod's annotation, however much JSON escapes it.
const INLINE_SCRIPT_BYTES_MAX: usize = 32 << 10;

struct Stages<'a> {
    builder: &'a Builder,
    plan: &'a Plan,
    /// The result of each stage, once it has finished.
    results: watch::Sender<Vec<Option<Snapshot>>>,
}

impl Builder {
    /// Returns the files of the target stage.
    pub(super) async fn run_stages(&self, plan: &Plan) -> Result<Snapshot, Failure> {
        self.steps.send_replace(pending_steps(&plan.stages));
        let results = watch::Sender::new(vec![None; plan.stages.len()]);
        let stages = Stages { builder: self, plan, results };
        let mut running = FuturesUnordered::new();
        let mut first_step = 0;
        for (index, stage) in plan.stages.iter().enumerate() {
            running.push(stages.run(index, first_step).boxed());
            first_step += 1 + stage.steps.len();
        }
        while let Some(result) = running.next().await {
            result?;
        }
        let target = stages.results.borrow().last().cloned().flatten();
        Ok(target.unwrap_or_default())
    }
}

impl Stages<'_> {
    async fn run(&self, stage_index: usize, first_step: usize) -> Result<(), Failure> {
        let stage = &self.plan.stages[stage_index];
        let base = self.source(first_step, &stage.base).await;
        let mut files = self.record(first_step, stage.line, base)?;
        for (index, step) in (first_step + 1..).zip(&stage.steps) {
            let result = self.apply(index, files, step.operation.clone()).boxed().await;
            files = self.record(index, step.line, result)?;
        }
        self.results.send_modify(|results| results[stage_index] = Some(files));
        Ok(())
    }

    /// Sets the final phase of a step.
    fn record(
        &self,
        index: usize,
        line: u32,
        result: Result<Snapshot, Failure>,
    ) -> Result<Snapshot, Failure> {
        let phase = match &result {
            Ok(snapshot) if snapshot.build_uid == self.builder.uid => StepPhase::Succeeded,
            Ok(_) => StepPhase::Cached,
            Err(_) => StepPhase::Failed,
        };
        self.builder.update_step(index, |step| {
            step.phase = phase.to_string();
            step.message.clear();
        });
        result.map_err(|failure| failure.at(line))
    }

    async fn apply(
        &self,
        index: usize,
        parent: Snapshot,
        mut operation: Operation,
    ) -> Result<Snapshot, Failure> {
        let mut inputs = Vec::new();
        match &mut operation {
            Operation::Copy(copy) if copy.from != Source::Context => {
                let input = self.source(index, &copy.from).await?;
                copy.from = input.to_source();
                inputs.push(self.builder.with_checksum(input, copy.clone()).boxed().await);
            }
            Operation::Run(run) => {
                for mount in &mut run.mounts {
                    let copy = context_copy(mount).or_else(|| extract_long_script(mount));
                    let Mount::Bind { from, source, .. } = mount else { continue };
                    let input = match copy.map(Action::Operation) {
                        Some(copy) => self.step(index, Snapshot::default(), copy).resolve().await?,
                        // A mount takes its path literally, but a checksum would expand it.
                        None if has_wildcards(source) => self.source(index, from).await?,
                        None => {
                            let input = self.source(index, from).await?;
                            let copy = copy_in_place(input.to_source(), source);
                            self.builder.with_checksum(input, copy).boxed().await
                        }
                    };
                    *from = input.to_source();
                    inputs.push(input);
                }
            }
            Operation::Copy(_) | Operation::Mkdir { .. } => {}
        }
        let mut step = Step { inputs, ..self.step(index, parent, Action::Operation(operation)) };
        if step.pod_operation().is_some() && step.parent.image.is_empty() {
            // A pod needs an image, even an empty one.
            step.parent =
                self.step(index, Snapshot::default(), Action::ClearConfig).resolve().await?;
        }
        step.resolve().await
    }

    async fn source(&self, index: usize, source: &Source) -> Result<Snapshot, Failure> {
        let (parent, action) = match source {
            Source::Scratch | Source::Context => return Ok(Snapshot::default()),
            Source::Stage(stage) => {
                let mut results = self.results.subscribe();
                let finished = results.wait_for(|results| results[*stage].is_some()).await;
                return Ok(finished
                    .ok()
                    .and_then(|results| results[*stage].clone())
                    .unwrap_or_default());
            }
            Source::Image(reference) => match self.plan.images.get(reference) {
                Some(BaseImage::Snapshot(snapshot)) => (snapshot.clone(), Action::ClearConfig),
                Some(BaseImage::OnNode(image)) => {
                    (Snapshot::default(), Action::Import(image.clone()))
                }
                Some(BaseImage::Layers(layers)) => {
                    (Snapshot::default(), Action::Load(layers.clone()))
                }
                None => return Err(Failure::interrupted(format!("{reference} was not resolved"))),
            },
        };
        self.step(index, parent, action).resolve().await
    }

    fn step(&self, index: usize, parent: Snapshot, action: Action) -> Step<'_> {
        Step { builder: self.builder, plan: self.plan, index, parent, inputs: Vec::new(), action }
    }
}

/// For a bind mount of the context, returns the operation that copies its files into a snapshot,
/// which any node can mount.
pub(super) fn context_copy(mount: &Mount) -> Option<Operation> {
    let Mount::Bind { from: Source::Context, source, .. } = mount else { return None };
    Some(Operation::Copy(copy_in_place(Source::Context, source)))
}

/// Replaces a long script by a bind mount, and returns the operation that creates its source.
fn extract_long_script(mount: &mut Mount) -> Option<Operation> {
    let Mount::Script { target, content } = mount else { return None };
    if content.len() <= INLINE_SCRIPT_BYTES_MAX {
        return None;
    }
    let source = "/script".to_owned();
    let copy = Copy {
        sources: vec![CopySource::Inline {
            name: source.clone(),
            content: std::mem::take(content),
        }],
        mode: "755".to_owned(),
        ..copy_in_place(Source::Scratch, &source)
    };
    *mount = Mount::Bind { target: target.clone(), from: Source::Scratch, source, read_only: true };
    Some(Operation::Copy(copy))
}

fn copy_in_place(from: Source, path: &str) -> Copy {
    Copy {
        from,
        sources: vec![CopySource::Path { pattern: path.to_owned(), unpack: false }],
        destination: path.to_owned(),
        owner: String::new(),
        mode: String::new(),
        link: false,
        parents: false,
        exclude: Vec::new(),
    }
}

fn pending_steps(stages: &[Stage]) -> Vec<BuildStepStatus> {
    let mut statuses = Vec::new();
    for stage in stages {
        let base = match &stage.base {
            Source::Image(reference) => reference.as_str(),
            Source::Stage(index) => stages[*index].name.as_str(),
            Source::Scratch | Source::Context => "scratch",
        };
        let from = (stage.line, format!("FROM {base:.200}"));
        let steps = stage.steps.iter().map(|step| (step.line, step.text.clone()));
        statuses.extend(std::iter::once(from).chain(steps).map(|(line, text)| BuildStepStatus {
            stage: format!("{:.64}", stage.name),
            line,
            text,
            phase: StepPhase::Pending.to_string(),
            ..BuildStepStatus::default()
        }));
    }
    statuses
}
