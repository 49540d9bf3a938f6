//! Translates the steps of a template to a Dockerfile. Pure.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};

use super::validate_id;
use crate::compat::e2b::{Problem, templates::Template, tokens::Defaults};

const STEPS_MAX: usize = 500;
/// The length of a path. `ENV A=$A$A` grows exponentially.
const EXPANDED_BYTES_MAX: usize = 4_096;
/// Starts the comment before the instructions of each step. Its number and its text follow.
const STEP_COMMENT: &str = "# step ";
/// The name of an uploaded archive in the context directory that is named after its hash.
pub(super) const ARCHIVE_NAME: &str = "files.tar";
/// A build argument with a line feed, which a Dockerfile cannot otherwise put into a value.
pub(super) const NEWLINE_ARG: &str = "E2B_NEWLINE";
const USER_SCRIPT: &str = r#"id -u "$1" >/dev/null 2>&1 || useradd -m "$1" || adduser -D "$1""#;

/// E2B's COPY, which unlike Docker's keeps symbolic links and understands `**`. Its arguments are an
/// archive, a pattern, the target, an owner and a mode.
const COPY_SCRIPT: &str = r#"set -e
archive=$1 from=/.e2b-copy pattern=$2 target=$3 owner=$4 mode=$5
trap 'rm -rf "$from"' EXIT
mkdir "$from"
cd "$from"
tar -xof "$archive"
chown -hR "$owner" .
[ -z "$mode" ] || chmod -R "$mode" .
make() { [ -d "$1" ] || { make "$(dirname "$1")"; mkdir "$1"; chown "$owner" "$1"; }; }
shopt -s dotglob globstar nullglob
IFS=
if [ -e "$pattern" ] || [ -L "$pattern" ]; then set -- "$pattern"; else set -- $pattern; fi
[ $# -gt 0 ] || { echo "no uploaded file matches $pattern"; exit 1; }
for item; do
    if [ -d "$item" ] && [ ! -L "$item" ]; then
        make "$target"
        for entry in "$item"/*; do cp -a -- "$entry" "$target/"; done
    elif [ $# -gt 1 ] || [ "${target%/}" != "$target" ]; then
        make "$target"
        cp -a -- "$item" "$target/"
    else
        make "$(dirname "$target")"
        cp -a -- "$item" "$target"
    fi
done"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Plan {
    pub(super) from_image: Option<String>,
    pub(super) from_template: Option<String>,
    from_image_registry: Value,
    force: Option<bool>,
    steps: Vec<TemplateStep>,
    start_cmd: Option<String>,
    ready_cmd: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TemplateStep {
    r#type: String,
    args: Vec<String>,
    files_hash: Option<String>,
    force: Option<bool>,
}

impl Plan {
    pub(super) fn skips_cache(&self) -> bool {
        self.force == Some(true) || self.steps.iter().any(|step| step.force == Some(true))
    }

    /// The hashes of the archives that the steps copy from.
    pub(super) fn uploads(&self) -> BTreeSet<&str> {
        let copies = self.steps.iter().filter(|step| step.r#type == "COPY");
        copies.filter_map(|step| step.files_hash.as_deref()).collect()
    }

    /// The credentials for the base image, as a Docker config.json.
    pub(super) fn docker_config(&self, registry: &str) -> Result<String, Problem> {
        let field = |name: &str| self.from_image_registry[name].as_str().unwrap_or_default();
        let login = match field("type") {
            _ if self.from_image_registry.is_null() => return Ok(String::new()),
            "registry" => format!("{}:{}", field("username"), field("password")),
            "gcp" => format!("_json_key:{}", field("serviceAccountJson")),
            _ => {
                return Err(Problem::invalid(
                    "fromImageRegistry.type: must be registry or gcp; give a user name and a password",
                ));
            }
        };
        Ok(json!({ "auths": { registry: { "auth": STANDARD.encode(login) } } }).to_string())
    }

    /// Returns the Dockerfile, and updates the base's settings. Their variables move into the image.
    pub(super) fn dockerfile(
        &self,
        image: &str,
        template: &mut Template,
    ) -> Result<String, Problem> {
        if self.steps.len() > STEPS_MAX {
            return Err(format!("steps: must have at most {STEPS_MAX} entries").into());
        }
        let mut writer = Writer { defaults: template.defaults.clone(), ..Writer::default() };
        writer.base(image, std::mem::take(&mut template.env));
        for (index, step) in self.steps.iter().enumerate() {
            writer.comment(
                &(index + 1).to_string(),
                &format!("{} {}", step.r#type, step.args.join(" ")),
            );
            writer.step(step).map_err(|problem| format!("steps[{index}].{}", problem.message))?;
        }
        writer.line("USER 0".to_owned());
        template.defaults = writer.defaults;
        if let Some(command) = &self.start_cmd {
            template.start_command.clone_from(command);
        }
        if let Some(command) = &self.ready_cmd {
            template.ready_command.clone_from(command);
        }
        Ok(writer.text)
    }
}

/// Returns the last instructions of a template whose sandboxes have a user namespace.
pub(super) fn renumber_owners() -> String {
    let mut writer = Writer::default();
    writer.comment("finalize", "Checking the owners of files");
    // The template may have replaced PATH.
    let script = concat!("export PATH=/usr/bin:/bin:$PATH\n", include_str!("renumber.sh"));
    writer.run_as_root("--network=none ", &["/bin/sh", "-c", script]);
    writer.text
}

/// The number and the text of the step that a line of the Dockerfile belongs to.
pub(super) fn step_at(dockerfile: &str, line: u32) -> (&str, &str) {
    let comments =
        dockerfile.lines().take(line as usize).filter_map(|text| text.strip_prefix(STEP_COMMENT));
    comments.last().and_then(|comment| comment.split_once(' ')).unwrap_or(("finalize", ""))
}

#[derive(Default)]
struct Writer {
    text: String,
    defaults: Defaults,
    /// The variables that `ENV` has set, with their values unless those depend on the base image.
    variables: BTreeMap<String, Option<String>>,
}

/// Quotes a value in which `$NAME` is expanded.
fn quote(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

fn literal(value: &str) -> String {
    quote(value).replace('$', "\\$")
}

impl Writer {
    fn line(&mut self, instruction: String) {
        if instruction.contains('\n') {
            self.text += &format!("ARG {NEWLINE_ARG}\n");
        }
        self.text += &instruction.replace('\n', &format!("${{{NEWLINE_ARG}}}"));
        self.text.push('\n');
    }

    fn comment(&mut self, number: &str, text: &str) {
        let short: String = text.chars().take(256).collect();
        self.line(format!("{STEP_COMMENT}{number} {}", short.replace(char::is_control, " ")));
    }

    fn base(&mut self, image: &str, env: BTreeMap<String, String>) {
        self.comment("base", &format!("FROM {image}"));
        self.line(format!("FROM {}", literal(image)));
        // The node adds the default user to each step's pod, and WORKDIR needs it without one.
        self.run_as_root("", &["sh", "-c", ": add the default user"]);
        for (name, value) in env {
            self.line(format!("ENV {}={}", literal(&name), literal(&value)));
            self.variables.insert(name, Some(value));
        }
        self.enter_workdir();
    }

    fn run_as_root(&mut self, flags: &str, args: &[&str]) {
        self.line("USER 0".to_owned());
        self.line(format!("RUN {flags}{}", json!(args)));
    }

    /// Switches to a user, or the default one, with the variables of a login.
    fn log_in(&mut self, user: &str) {
        let user = if user.is_empty() { self.defaults.user() } else { user }.to_owned();
        self.line(format!("USER {}", literal(&user)));
        for (name, value) in (Defaults { user, ..Defaults::default() }).command(Vec::new(), "").env
        {
            if !self.variables.contains_key(&name) {
                self.line(format!("ARG {name}={}", literal(&value)));
            }
        }
    }

    fn enter_workdir(&mut self) {
        self.log_in("");
        self.line(format!("WORKDIR {}", literal(&self.defaults.resolve(""))));
    }

    /// Replaces `$NAME` and `${NAME}`. Returns `None` if a value is unknown, or the result too long.
    fn expand(&self, text: &str) -> Option<String> {
        let login = BTreeMap::from_iter(self.defaults.command(Vec::new(), "").env);
        let mut parts = text.split('$');
        let mut expanded = parts.next()?.to_owned();
        for part in parts {
            let is_other = |c: char| !c.is_ascii_alphanumeric() && c != '_';
            let (name, rest) = match part.strip_prefix('{') {
                Some(inner) => inner.split_once('}')?,
                None => part.split_at(part.find(is_other).unwrap_or(part.len())),
            };
            expanded += match self.variables.get(name) {
                _ if name.is_empty() => "$",
                Some(value) => value.as_ref()?,
                None => login.get(name)?,
            };
            expanded += rest;
            if expanded.len() > EXPANDED_BYTES_MAX {
                return None;
            }
        }
        Some(expanded)
    }

    /// Expands an argument that becomes a setting of the template, outside of the build.
    fn require_known(&self, text: &str) -> Result<String, Problem> {
        self.expand(text).ok_or_else(|| {
            format!(
                "args: cannot expand {text:?}; use only $NAME or ${{NAME}} of an earlier ENV step"
            )
            .into()
        })
    }

    fn step(&mut self, step: &TemplateStep) -> Result<(), Problem> {
        let arg = |index: usize| step.args.get(index).map_or("", String::as_str);
        match &*step.r#type {
            "RUN" => {
                self.log_in(arg(1));
                self.line(format!("RUN {}", json!(["/bin/bash", "-l", "-c", arg(0)])));
            }
            "ENV" => {
                self.log_in("");
                for [name, value] in step.args.as_chunks::<2>().0 {
                    self.line(format!("ENV {}={}", literal(name), quote(value)));
                    self.variables.insert(name.clone(), self.expand(value));
                }
            }
            "WORKDIR" => {
                self.defaults.workdir = self.defaults.resolve(&self.require_known(arg(0))?);
                self.enter_workdir();
            }
            "USER" => {
                let user = self.require_known(arg(0))?;
                if !["root", "user"].contains(&&*user) {
                    self.run_as_root("", &["sh", "-c", USER_SCRIPT, "-", &user]);
                }
                // Keep the working directory, even if it was the previous user's home.
                self.defaults.workdir = self.defaults.resolve("");
                self.defaults.user = user;
            }
            "COPY" => {
                let hash =
                    validate_id("filesHash", step.files_hash.as_deref().unwrap_or_default())?;
                // Web frameworks have file names such as `$id.tsx`.
                let target = self.expand(arg(1)).unwrap_or_else(|| arg(1).to_owned());
                let slash = if target.ends_with(['/', '.']) { "/" } else { "" };
                let target = format!("{}{slash}", self.defaults.resolve(&target));
                let owner = if arg(2).is_empty() {
                    format!("{}:", self.defaults.user())
                } else {
                    arg(2).to_owned()
                };
                let archive = format!("/.e2b-upload/{ARCHIVE_NAME}");
                self.run_as_root(
                    &format!("--mount=source={hash},target=/.e2b-upload "),
                    &[
                        "/bin/bash",
                        "-c",
                        COPY_SCRIPT,
                        "-",
                        &archive,
                        arg(0),
                        &target,
                        &owner,
                        arg(3),
                    ],
                );
            }
            _ => return Err(Problem::invalid("type: must be COPY, RUN, ENV, WORKDIR or USER")),
        }
        Ok(())
    }
}
