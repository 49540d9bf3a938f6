//! Evaluates `RUN` and its mounts.

use std::collections::BTreeMap;

use super::{
    Planner, StageState,
    copy::{file_name, source_path},
    values,
};
use crate::{
    Access, Error, Mount, Run, apply_mode,
    error::summary,
    expand::Scope,
    instruction::{Instruction, split_assignment},
    lexer::heredoc_marker,
};

/// The build arguments that need no `ARG`, in upper or lower case.
const PROXY_ARGS: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];

impl Planner<'_> {
    pub(super) fn run(
        &mut self,
        instruction: &Instruction,
        state: &StageState,
    ) -> Result<Run, Error> {
        let line = instruction.line;
        let security = instruction.flag("security");
        if !matches!(security, "" | "sandbox") {
            return Err(Error::invalid(
                "--security",
                security,
                "sandbox; steps are never privileged",
            )
            .at(line));
        }
        let network = instruction.flag("network");
        if !matches!(network, "" | "default" | "none") {
            return Err(Error::invalid("--network", network, "default or none").at(line));
        }
        self.budget.spend(state.variables_bytes())?;
        let (args, script) = command(instruction, state);
        let mut mounts = Vec::from_iter(script);
        for text in instruction.flag_values("mount") {
            let options = MountOptions::parse(text, self.scope(&state.variables))?;
            mounts.extend(self.mount(&options, state, line)?);
        }
        Ok(Run {
            args,
            env: state.variables.clone().into_iter().collect(),
            proxy_env: self.proxy_env(state)?,
            user: state.config.user.clone(),
            working_dir: state.absolute(""),
            mounts,
            no_network: network == "none",
        })
    }

    fn proxy_env(&self, state: &StageState) -> Result<Vec<(String, String)>, Error> {
        let mut env = Vec::new();
        for upper in PROXY_ARGS {
            let names = [upper.to_owned(), upper.to_ascii_lowercase()];
            if let Some(value) = names.iter().find_map(|name| self.options.build_args.get(name)) {
                self.budget.spend(2 * value.len())?;
                env.extend(names.map(|name| (name, value.clone())));
            }
        }
        env.retain(|(name, _)| !state.variables.contains_key(name));
        Ok(env)
    }

    fn mount(
        &mut self,
        options: &MountOptions,
        state: &StageState,
        line: u32,
    ) -> Result<Option<Mount>, Error> {
        Ok(Some(match &*options.get("type").to_ascii_lowercase() {
            "" | "bind" => {
                let from = self.source(options.get("from"), state, line)?;
                let source = source_path(options.get("source"), &from)?;
                let read_only = options.read_only()?.unwrap_or(true);
                Mount::Bind { target: options.target(state)?, from, source, read_only }
            }
            "cache" => cache(options, state)?,
            "tmpfs" => Mount::Tmpfs {
                target: options.target(state)?,
                size_bytes: values::bytes(options.get("size"))?,
            },
            "secret" => return self.secret(options, state),
            other => {
                return Err(Error::invalid("mount type", other, "bind, cache, secret or tmpfs"));
            }
        }))
    }

    fn secret(
        &mut self,
        options: &MountOptions,
        state: &StageState,
    ) -> Result<Option<Mount>, Error> {
        let given = |key| Some(options.get(key).to_owned()).filter(|value| !value.is_empty());
        let id = given("source").or(given("id")).or(given("target").map(|path| file_name(&path)));
        let id = id.ok_or("the secret mount has no id: add id=NAME")?;
        let access = options.access(0o400)?;
        if !self.options.secrets.contains(&id) {
            self.missing_secrets.insert(id.clone());
            if values::boolean("required", options.get("required"))? == Some(true) {
                let id = summary(&id);
                return Err(
                    format!("the secret {id} is required: pass --secret id={id},src=FILE").into()
                );
            }
            return Ok(None);
        }
        let env = given("env");
        let target = match given("target") {
            Some(_) => Some(options.target(state)?),
            None => env.is_none().then(|| format!("/run/secrets/{}", file_name(&id))),
        };
        Ok(Some(Mount::Secret { id, target, env, access }))
    }
}

/// The arguments of a `RUN`, and the mount of its script if that has its own interpreter.
fn command(instruction: &Instruction, state: &StageState) -> (Vec<String>, Option<Mount>) {
    match &instruction.heredocs[..] {
        _ if instruction.is_json => (instruction.args.clone(), None),
        [script] if heredoc_marker(&instruction.args[0]).is_some() => {
            let content = script.body.clone();
            if !content.starts_with("#!") {
                return (state.with_shell(content), None);
            }
            let target = format!("/dev/pipes/{}", file_name(&script.name));
            (state.with_shell(target.clone()), Some(Mount::Script { target, content }))
        }
        _ => (state.with_shell(instruction.with_heredocs()), None),
    }
}

fn cache(options: &MountOptions, state: &StageState) -> Result<Mount, Error> {
    if !options.get("from").is_empty() {
        return Err("a cache mount always starts empty: remove from, or use type=bind".into());
    }
    let locked = match &*options.get("sharing").to_ascii_lowercase() {
        "" | "shared" => false,
        "locked" | "private" => true,
        other => return Err(Error::invalid("sharing", other, "shared, locked or private")),
    };
    let target = options.target(state)?;
    let id = if options.get("id").is_empty() { &target } else { options.get("id") }.to_owned();
    let read_only = options.read_only()?.unwrap_or(false);
    Ok(Mount::Cache { target, id, locked, read_only, access: options.access(0o755)? })
}

/// The fields of one `--mount`, by their canonical keys.
struct MountOptions(BTreeMap<String, String>);

impl MountOptions {
    const KEYS: [&str; 14] = [
        "type", "from", "source", "target", "id", "env", "sharing", "size", "mode", "uid", "gid",
        "ro", "rw", "required",
    ];

    fn parse(text: &str, scope: Scope<'_>) -> Result<Self, Error> {
        let mut options = BTreeMap::new();
        for field in text.split(',') {
            let (key, value) = split_assignment(field);
            let key = key.to_ascii_lowercase();
            let key = match &*key {
                "src" => "source",
                "dst" | "destination" => "target",
                "readonly" => "ro",
                "readwrite" => "rw",
                other => other,
            };
            let value = match (key, value) {
                ("ro" | "rw" | "required", None) => "true".to_owned(),
                ("from", Some(value)) => value.to_owned(),
                (_, Some(value)) if Self::KEYS.contains(&key) => scope.expand(value)?,
                _ => {
                    return Err(Error::invalid(
                        "mount option",
                        field,
                        &format!("KEY=VALUE with one of {}", Self::KEYS.join(", ")),
                    ));
                }
            };
            options.insert(key.to_owned(), value);
        }
        Ok(Self(options))
    }

    fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    fn target(&self, state: &StageState) -> Result<String, Error> {
        let target = state.absolute(self.get("target"));
        if target == "/" && !state.is_provisional {
            return Err(Error::invalid(
                "mount target",
                &target,
                "target=PATH with another directory",
            ));
        }
        Ok(target)
    }

    fn read_only(&self) -> Result<Option<bool>, Error> {
        let writable = values::boolean("rw", self.get("rw"))?;
        Ok(values::boolean("ro", self.get("ro"))?.or(writable.map(|writable| !writable)))
    }

    fn access(&self, default_mode: u32) -> Result<Access, Error> {
        let mode = self.get("mode");
        Ok(Access {
            uid: values::number("uid", self.get("uid"))?,
            gid: values::number("gid", self.get("gid"))?,
            mode: apply_mode(mode, default_mode, false)
                .ok_or_else(|| Error::invalid("mode", mode, "a mode such as 0440"))?,
        })
    }
}
