//! The arguments of the commands that write objects: `apply`, `create`, `replace`, `patch`, `txn`
//! and `delete`.

use std::{path::PathBuf, time::Duration};

use boss_proto::v1::Propagation;
use clap::{Args, ValueEnum};

use super::selector;

/// The default field manager of bossctl's writes.
pub(super) const FIELD_MANAGER: &str = "bossctl";

/// The dry-run mode of a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// Persist the change.
    #[default]
    None,
    /// The servers process the request without persisting it.
    Server,
    /// Like server, but `create KIND NAME` contacts no server.
    Client,
}

impl DryRun {
    /// Returns whether nothing should be persisted.
    #[must_use]
    pub fn is_enabled(self) -> bool {
        self != Self::None
    }

    /// Returns the suffix for result lines.
    #[must_use]
    pub fn suffix(self) -> &'static str {
        if self.is_enabled() { " (dry run)" } else { "" }
    }
}

/// The deletion policy for an object's dependents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Cascade {
    /// Delete the dependents afterwards.
    #[default]
    Background,
    /// Delete the dependents first.
    Foreground,
    /// Keep the dependents.
    Orphan,
}

impl From<Cascade> for Propagation {
    fn from(cascade: Cascade) -> Self {
        match cascade {
            Cascade::Background => Self::Background,
            Cascade::Foreground => Self::Foreground,
            Cascade::Orphan => Self::Orphan,
        }
    }
}

/// The arguments of `bossctl apply`.
#[derive(Debug, Clone, Args)]
pub struct Apply {
    /// A file, a directory with .yaml, .yml and .json files, or - for standard input; may be repeated
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Accepted for kubectl compatibility: apply is always server-side
    #[arg(long, hide = true)]
    pub server_side: bool,
    /// Field manager that owns the applied fields
    #[arg(long, value_name = "NAME", default_value = FIELD_MANAGER)]
    pub field_manager: String,
    /// Take ownership of fields that other managers own
    #[arg(long)]
    pub force_conflicts: bool,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

impl Apply {
    /// Returns the default options for these files.
    #[must_use]
    pub fn with_defaults(files: Vec<PathBuf>) -> Self {
        let field_manager = FIELD_MANAGER.to_owned();
        Self {
            files,
            recursive: false,
            server_side: false,
            field_manager,
            force_conflicts: false,
            dry_run: DryRun::None,
        }
    }
}

/// The manifests for `bossctl create` and `bossctl replace`.
#[derive(Debug, Clone, Args)]
pub struct ManifestFiles {
    /// A file, a directory with .yaml, .yml and .json files, or - for standard input; may be repeated
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The format of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PatchType {
    /// A strategic merge patch: lists such as containers, variables, ports and volumes are merged item by item.
    Strategic,
    /// A JSON merge patch (RFC 7386): null removes, and a list replaces the list.
    Merge,
    /// A JSON patch: a list of operations (RFC 6902).
    Json,
}

/// The arguments of `bossctl patch`.
#[derive(Debug, Clone, Args)]
pub struct Patch {
    /// KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND NAME")]
    pub references: Vec<String>,
    /// The patch, as JSON or YAML: {"metadata":{"labels":{"app":"web","old":null}}}
    #[arg(short, long, value_name = "JSON", required_unless_present = "patch_file")]
    pub patch: Option<String>,
    /// A file with the patch, or - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "patch")]
    pub patch_file: Option<PathBuf>,
    /// Type of the patch [default: merge]
    #[arg(long, value_enum, value_name = "TYPE")]
    pub r#type: Option<PatchType>,
    /// Patch only the status
    #[arg(long)]
    pub status: bool,
    /// Field manager that owns the changed fields
    #[arg(long, value_name = "NAME", default_value = "bossctl-patch")]
    pub field_manager: String,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl txn`.
#[derive(Debug, Clone, Args)]
pub struct Txn {
    /// A file with compare, then and else, or - for standard input; docs/examples/txn.yaml shows one
    #[arg(short, long = "filename", value_name = "FILE")]
    pub file: PathBuf,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl delete`.
#[derive(Debug, Clone, Args)]
pub struct Delete {
    /// KIND NAME..., or KIND/NAME...; KIND alone with --selector, --field-selector or --all
    #[arg(
        required_unless_present = "files",
        conflicts_with = "files",
        value_name = "KIND NAME..."
    )]
    pub references: Vec<String>,
    /// Delete the objects in these manifests, in reverse order
    #[arg(short, long = "filename", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Label selector: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS", conflicts_with = "files", value_parser = selector)]
    pub labels: Option<String>,
    /// Field selector: status.phase=Failed
    #[arg(long = "field-selector", value_name = "FIELDS", conflicts_with = "files", value_parser = selector)]
    pub fields: Option<String>,
    /// Select all objects of the kind in the namespace
    #[arg(long, conflicts_with_all = ["files", "labels", "fields"])]
    pub all: bool,
    /// Deletion policy for dependent objects
    #[arg(long, value_enum, default_value_t, value_name = "HOW")]
    pub cascade: Cascade,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
    /// Do not wait for the deletion to finish
    #[arg(long)]
    pub no_wait: bool,
    /// Accepted for kubectl compatibility: --wait=false means --no-wait
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub wait: Option<bool>,
    /// Kill containers immediately; pods on an unreachable node still remain
    #[arg(long, visible_alias = "now")]
    pub force: bool,
    /// How long to wait for the deletion to finish
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
    /// Seconds between SIGTERM and SIGKILL [default: the pod's grace period]
    #[arg(long, value_name = "SECONDS")]
    pub grace_period: Option<u32>,
    /// Succeed if an object does not exist
    #[arg(long)]
    pub ignore_not_found: bool,
}

impl Delete {
    /// Returns whether the objects are selected by the servers instead of being named.
    #[must_use]
    pub fn uses_selector(&self) -> bool {
        self.all || self.labels.is_some() || self.fields.is_some()
    }
}
