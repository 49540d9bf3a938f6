//! The result of planning: stages of steps in which every variable is expanded.

use serde::{Deserialize, Serialize};

use crate::ImageConfig;

/// The stages that the target needs. A stage refers only to earlier ones, and the last is the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub stages: Vec<Stage>,
}

/// A `FROM` instruction and the instructions that follow it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// The name after `AS`, or `stage-N`.
    pub name: String,
    /// The line of `FROM`.
    pub line: u32,
    /// The initial file system. Never [`Source::Context`].
    pub base: Source,
    /// The instructions that change files.
    pub steps: Vec<Step>,
    /// The image configuration after the last instruction.
    pub config: ImageConfig,
}

/// A file system that a stage starts from, copies from or mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// An empty file system.
    Scratch,
    /// The build context.
    Context,
    /// An image, by its reference as written.
    Image(String),
    /// The result of the stage with this index in [`Plan::stages`].
    Stage(usize),
}

/// An instruction that changes files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The first line of the instruction. For an `ONBUILD` trigger, the line of `FROM`.
    pub line: u32,
    /// The instruction for display: one line of at most 200 characters.
    pub text: String,
    pub operation: Operation,
}

/// What a step does. It holds no line number, so equal operations on equal inputs can share a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Run(Run),
    /// `COPY` or `ADD`.
    Copy(Copy),
    /// `WORKDIR`: creates the missing directories of an absolute path, with mode 0755.
    Mkdir {
        path: String,
        /// `USER[:GROUP]` of the new directories. Empty for root.
        owner: String,
    },
}

/// A `RUN` instruction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The program and its arguments, including the shell.
    pub args: Vec<String>,
    /// The environment, from the base image, `ENV` and `ARG`. Names are unique.
    pub env: Vec<(String, String)>,
    /// Proxy variables from undeclared build arguments. They must not be part of a cache key.
    pub proxy_env: Vec<(String, String)>,
    /// `USER[:GROUP]`, by name or id. Empty for root.
    pub user: String,
    /// An absolute path.
    pub working_dir: String,
    pub mounts: Vec<Mount>,
    /// `--network=none`.
    pub no_network: bool,
}

/// A mount that exists only during a `RUN`. Targets are absolute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mount {
    /// The absolute path `source` of `from`. Writes are discarded.
    Bind { target: String, from: Source, source: String, read_only: bool },
    /// A directory that persists between builds. `locked` asks for exclusive use.
    Cache { target: String, id: String, locked: bool, read_only: bool, access: Access },
    /// A size of 0 means no limit.
    Tmpfs { target: String, size_bytes: u64 },
    /// A secret as a file, a variable or both. Optional secrets that were not given are left out.
    Secret { id: String, target: Option<String>, env: Option<String>, access: Access },
    /// A file with mode 0755: a heredoc that starts with `#!`.
    Script { target: String, content: String },
}

/// The owner and mode of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// A `COPY` or `ADD` instruction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copy {
    /// Where [`CopySource::Path`] is looked up.
    pub from: Source,
    pub sources: Vec<CopySource>,
    /// An absolute path. It ends with a slash if it was written as a directory.
    pub destination: String,
    /// `--chown`, as `USER[:GROUP]`. If empty, files of a stage or image keep their owner, and others
    /// belong to root.
    pub owner: String,
    /// `--chmod`, octal or symbolic: see [`crate::apply_mode`]. If empty, modes are kept.
    pub mode: String,
    /// `--link`: symbolic links in the destination are not followed.
    pub link: bool,
    /// `--parents`: sources keep their parent directories, from `/./` on if they contain it.
    pub parents: bool,
    /// `--exclude`: [`crate::Patterns`] relative to each source.
    pub exclude: Vec<String>,
}

/// One source of a `COPY` or `ADD`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopySource {
    /// An absolute path without `..`, whose components may have wildcards: see [`crate::matches`].
    /// With `unpack`, a tar archive is extracted.
    Path { pattern: String, unpack: bool },
    /// A heredoc. Its default mode is 0644.
    Inline { name: String, content: String },
    /// A download. Its default mode is 0600, and `checksum` is `sha256:HEX` or empty.
    Url { url: String, name: String, checksum: String, unpack: bool },
}

impl Operation {
    /// The file systems that the operation reads, besides the previous step's.
    pub fn inputs(&self) -> Vec<&Source> {
        match self {
            Self::Run(run) => run.mounts.iter().filter_map(Mount::input).collect(),
            Self::Copy(copy) => vec![&copy.from],
            Self::Mkdir { .. } => Vec::new(),
        }
    }
}

impl Mount {
    fn input(&self) -> Option<&Source> {
        if let Self::Bind { from, .. } = self { Some(from) } else { None }
    }
}
