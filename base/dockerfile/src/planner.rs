//! Evaluates the stages that a target needs, in dependency order.

mod copy;
mod metadata;
mod run;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Dockerfile, Error, ImageConfig, Operation, Plan, Source, Stage, Step,
    error::summary,
    expand::{Budget, Scope, Variables},
    instruction::{Instruction, Keyword, split_assignment},
    lexer,
    pattern::normalize,
};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// What an entry of a list or map costs in the [`Budget`], besides its text.
const ENTRY_BYTES: usize = 64;

/// The parameters of a build.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub build_args: BTreeMap<String, String>,
    /// The stage to build. Empty for the last.
    pub target: String,
    /// The ids of the secrets that the build has.
    pub secrets: BTreeSet<String>,
    /// The images that replace the stages or images of these names.
    pub named_contexts: BTreeMap<String, String>,
    /// The architecture of the nodes, such as `amd64`. If empty, `FROM --platform` is not checked.
    pub architecture: String,
}

impl Options {
    /// Returns the image that replaces a stage or an image. Contexts have familiar image names.
    fn named_context(&self, name: &str) -> Option<&str> {
        let familiar = name.trim_start_matches("docker.io/").trim_start_matches("library/");
        let names = [name, familiar.trim_end_matches(":latest"), &name.to_ascii_lowercase()];
        names.iter().find_map(|name| self.named_contexts.get(*name)).map(String::as_str)
    }
}

/// The outcome of [`Dockerfile::plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Planned {
    Ready(Plan),
    /// Plan again with the configurations of these images. Their `ONBUILD` triggers may need more.
    NeedsImages(Vec<ImageUse>),
}

/// An image, and the first line that refers to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUse {
    pub reference: String,
    pub line: u32,
}

impl Dockerfile {
    /// Plans a build. `images` has the configurations of images, by their references as written.
    pub fn plan(
        &self,
        options: &Options,
        images: &BTreeMap<String, ImageConfig>,
    ) -> Result<Planned, Error> {
        self.evaluate(options, images, &mut BTreeSet::new())
    }

    /// Returns the ids of the secrets that steps mount and `options` lacks, up to the first required one.
    pub fn missing_secrets(&self, options: &Options) -> BTreeSet<String> {
        let mut missing = BTreeSet::new();
        // Errors are left to `plan`.
        let _ = self.evaluate(options, &BTreeMap::new(), &mut missing);
        missing
    }

    fn evaluate(
        &self,
        options: &Options,
        images: &BTreeMap<String, ImageConfig>,
        missing_secrets: &mut BTreeSet<String>,
    ) -> Result<Planned, Error> {
        let target = self.target(&options.target)?;
        let mut planner = Planner {
            file: self,
            options,
            images,
            budget: Budget::new(),
            globals: predefined_args(options, self.stages[target].name.as_deref()),
            missing: BTreeMap::new(),
            missing_secrets,
            stages: Vec::new(),
            states: Vec::new(),
        };
        for instruction in &self.globals {
            let mut globals = std::mem::take(&mut planner.globals);
            planner
                .declare(instruction, &mut globals)
                .map_err(|error| error.at(instruction.line))?;
            planner.globals = globals;
        }
        planner.stage(target)?;
        if planner.missing.is_empty() {
            return Ok(Planned::Ready(Plan { stages: planner.stages }));
        }
        let uses =
            planner.missing.into_iter().map(|(reference, line)| ImageUse { reference, line });
        Ok(Planned::NeedsImages(uses.collect()))
    }

    fn target(&self, name: &str) -> Result<usize, Error> {
        if name.is_empty() {
            return Ok(self.stages.len() - 1);
        }
        self.find_stage(name, self.stages.len()).ok_or_else(|| {
            let names: Vec<&str> =
                self.stages.iter().filter_map(|stage| stage.name.as_deref()).collect();
            Error::invalid(
                "target",
                name,
                &format!("a stage that is named with AS ({})", summary(&names.join(", "))),
            )
        })
    }

    fn find_stage(&self, name: &str, before: usize) -> Option<usize> {
        let name = Some(name.to_ascii_lowercase());
        self.stages[..before].iter().rposition(|stage| stage.name == name)
    }
}

fn predefined_args(options: &Options, target: Option<&str>) -> Variables {
    let architecture =
        if options.architecture.is_empty() { "amd64" } else { &options.architecture };
    let platform = format!("linux/{architecture}");
    let values = [
        ("PLATFORM", &*platform),
        ("OS", "linux"),
        ("OSVERSION", ""),
        ("ARCH", architecture),
        ("VARIANT", ""),
    ];
    let prefixed = |prefix| values.map(|(name, value)| (format!("{prefix}{name}"), value));
    let stage = ("TARGETSTAGE".to_owned(), target.unwrap_or("default"));
    let all = ["BUILD", "TARGET"].into_iter().flat_map(prefixed).chain([stage]);
    all.map(|(name, value)| {
        let value = options.build_args.get(&name).map_or(value, String::as_str).to_owned();
        (name, value)
    })
    .collect()
}

struct Planner<'a> {
    file: &'a Dockerfile,
    options: &'a Options,
    images: &'a BTreeMap<String, ImageConfig>,
    budget: Budget,
    globals: Variables,
    /// The images that are not in `images`, with the line of their first use.
    missing: BTreeMap<String, u32>,
    missing_secrets: &'a mut BTreeSet<String>,
    stages: Vec<Stage>,
    /// The final state of each of `stages`.
    states: Vec<StageState>,
}

/// What the instructions of a stage have set so far.
#[derive(Clone, Default)]
struct StageState {
    /// The position of the stage in the Dockerfile.
    position: usize,
    config: ImageConfig,
    /// The values of both `ARG` and `ENV`.
    variables: Variables,
    has_own_cmd: bool,
    /// Whether the base image's configuration is missing, so that variables may have wrong values.
    is_provisional: bool,
}

impl StageState {
    fn from_config(config: ImageConfig) -> Self {
        let pairs = config.env.iter().map(|entry| split_assignment(entry));
        let variables = pairs
            .map(|(name, value)| (name.to_owned(), value.unwrap_or_default().to_owned()))
            .collect();
        let mut state = Self { config, variables, ..Self::default() };
        if !state.variables.contains_key("PATH") {
            state.set_env("PATH".to_owned(), DEFAULT_PATH.to_owned());
        }
        state
    }

    fn set_env(&mut self, name: String, value: String) {
        let entry = format!("{name}={value}");
        let prefix = &entry[..=name.len()];
        match self.config.env.iter_mut().find(|old| old.starts_with(prefix)) {
            Some(old) => *old = entry,
            None => self.config.env.push(entry),
        }
        self.variables.insert(name, value);
    }

    fn absolute(&self, path: &str) -> String {
        let base = if path.starts_with('/') { "" } else { &self.config.working_dir };
        format!("/{}", normalize(&format!("{base}/{path}")))
    }

    fn with_shell(&self, command: String) -> Vec<String> {
        if self.config.shell.is_empty() {
            return vec!["/bin/sh".to_owned(), "-c".to_owned(), command];
        }
        self.config.shell.iter().cloned().chain([command]).collect()
    }

    fn variables_bytes(&self) -> usize {
        self.variables.iter().map(|(name, value)| name.len() + value.len() + ENTRY_BYTES).sum()
    }

    /// The size of the settings that an instruction may copy.
    fn settings_bytes(&self) -> usize {
        let ImageConfig { shell, user, working_dir, .. } = &self.config;
        shell.iter().chain([user, working_dir]).map(|text| text.len() + ENTRY_BYTES).sum()
    }
}

impl Planner<'_> {
    fn scope<'s>(&'s self, variables: &'s Variables) -> Scope<'s> {
        Scope { variables, escape: self.file.escape, budget: &self.budget }
    }

    /// Plans the stage at `position` of the Dockerfile once, and returns its index in the plan.
    fn stage(&mut self, position: usize) -> Result<usize, Error> {
        if let Some(index) = self.states.iter().position(|state| state.position == position) {
            return Ok(index);
        }
        let parsed = &self.file.stages[position];
        let line = parsed.from.line;
        let (base, mut state) =
            self.base(&parsed.from, position).map_err(|error| error.at(line))?;
        let triggers = triggers(&std::mem::take(&mut state.config.on_build), line)?;
        let mut steps = Vec::new();
        for instruction in triggers.iter().chain(&parsed.instructions) {
            match self.evaluate(instruction, &mut state) {
                Ok(operation) => {
                    steps.extend(operation.map(|operation| step(instruction, operation)))
                }
                // The base image's variables may make the instruction valid.
                Err(Error { line: 0, .. })
                    if state.is_provisional
                        && instruction.has_variables()
                        && !self.budget.is_spent() => {}
                Err(error) => return Err(error.at(instruction.line)),
            }
        }
        let name = parsed.name.clone().unwrap_or_else(|| format!("stage-{position}"));
        self.stages.push(Stage { name, line, base, steps, config: state.config.clone() });
        self.states.push(state);
        Ok(self.stages.len() - 1)
    }

    fn base(&mut self, from: &Instruction, position: usize) -> Result<(Source, StageState), Error> {
        let scope = self.scope(&self.globals);
        values::check_platform(&scope.expand(from.flag("platform"))?, &self.options.architecture)?;
        let name = scope.expand(&from.args[0])?;
        let source =
            match (self.options.named_context(&name), self.file.find_stage(&name, position)) {
                (Some(image), _) => self.image(image, from.line)?,
                (None, Some(earlier)) => Source::Stage(self.stage(earlier)?),
                (None, None) => self.image(&name, from.line)?,
            };
        let state = match &source {
            Source::Stage(index) => self.states[*index].clone(),
            Source::Image(reference) => match self.images.get(reference) {
                Some(config) => StageState::from_config(config.clone()),
                None => StageState { is_provisional: true, ..StageState::default() },
            },
            Source::Scratch | Source::Context => StageState::from_config(ImageConfig {
                working_dir: "/".to_owned(),
                ..ImageConfig::default()
            }),
        };
        let config = serde_json::to_vec(&state.config).expect("its keys are strings");
        // In memory, short entries take several times their size in JSON.
        self.budget.spend(8 * config.len() + state.variables_bytes())?;
        Ok((source, StageState { position, has_own_cmd: false, ..state }))
    }

    fn image(&mut self, reference: &str, line: u32) -> Result<Source, Error> {
        if reference == "scratch" {
            return Ok(Source::Scratch);
        }
        values::check_reference(reference)?;
        if !self.images.contains_key(reference) {
            self.missing.entry(reference.to_owned()).or_insert(line);
        }
        Ok(Source::Image(reference.to_owned()))
    }

    /// Resolves the `from` of a copy or a mount.
    fn source(&mut self, name: &str, state: &StageState, line: u32) -> Result<Source, Error> {
        if name.is_empty() {
            return Ok(Source::Context);
        }
        if name.contains('$') {
            return Err(Error::invalid(
                "source",
                name,
                "a stage such as FROM $IMAGE AS NAME; from takes no variables",
            )
            .at(line));
        }
        if let Some(image) = self.options.named_context(name) {
            return self.image(image, line);
        }
        let named = |before| self.file.find_stage(name, before);
        match name
            .parse()
            .ok()
            .or_else(|| named(state.position))
            .or_else(|| named(self.file.stages.len()))
        {
            Some(position) if position < state.position => Ok(Source::Stage(self.stage(position)?)),
            Some(_) => {
                Err(Error::invalid("stage", name, "one that is defined before the current stage"))
            }
            None => self.image(name, line),
        }
    }

    /// Evaluates `ARG`.
    fn declare(&self, instruction: &Instruction, variables: &mut Variables) -> Result<(), Error> {
        for (name, default) in instruction.args.iter().map(|arg| split_assignment(arg)) {
            let value = match (self.options.build_args.get(name), default) {
                (Some(given), _) => Some(given.clone()),
                (None, Some(default)) => Some(self.scope(variables).expand(default)?),
                (None, None) => self.globals.get(name).cloned(),
            };
            if let Some(value) = value {
                self.budget.spend(value.len())?;
                variables.insert(name.to_owned(), value);
            }
        }
        Ok(())
    }

    fn evaluate(
        &mut self,
        instruction: &Instruction,
        state: &mut StageState,
    ) -> Result<Option<Operation>, Error> {
        self.budget.spend(state.settings_bytes() * (1 + instruction.flags.len()))?;
        Ok(match instruction.keyword {
            Keyword::Run => Some(Operation::Run(self.run(instruction, state)?)),
            Keyword::Add | Keyword::Copy => Some(Operation::Copy(self.copy(instruction, state)?)),
            Keyword::Workdir => {
                let written = self.scope(&state.variables).expand(&instruction.args[0])?;
                let path = state.absolute(&written);
                state.config.working_dir =
                    if written.starts_with('/') { written } else { path.clone() };
                (path != "/").then(|| Operation::Mkdir { path, owner: state.config.user.clone() })
            }
            _ => {
                self.set_metadata(instruction, state)?;
                None
            }
        })
    }
}

fn step(instruction: &Instruction, operation: Operation) -> Step {
    let text = match instruction.heredocs.first().and_then(|heredoc| heredoc.body.lines().next()) {
        Some(first) => summary(&format!("{} ({first}...)", instruction.text)),
        None => summary(&instruction.text),
    };
    Step { line: instruction.line, text, operation }
}

/// Parses the `ONBUILD` triggers of a base image, as instructions on the line of `FROM`.
fn triggers(texts: &[String], line: u32) -> Result<Vec<Instruction>, Error> {
    let located = |error: Error| Error {
        line,
        message: format!("ONBUILD of the base image: {}", error.message),
    };
    let mut instructions = Vec::new();
    for text in texts {
        for instruction in lexer::read(text).map_err(located)?.1 {
            instruction.validate().map_err(located)?;
            instructions.push(Instruction {
                line,
                text: format!("ONBUILD {}", instruction.text),
                ..instruction
            });
        }
    }
    Ok(instructions)
}
