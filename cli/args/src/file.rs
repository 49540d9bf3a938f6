//! The arguments of `bossctl file`.

use clap::{Args, Subcommand};

use super::cp::Location;

/// The subcommands of `bossctl file`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "clap can turn the comment of a flattened field into help text")]
pub enum File {
    /// Print a file
    #[command(alias = "cat")]
    Read(PodPath),
    /// Replace a file atomically with standard input, and create its parents
    Write(NewFile),
    /// Describe a file or directory
    Stat {
        #[command(flatten)]
        target: PodPath,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: super::ReportFormat,
    },
    /// List a directory
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        target: PodPath,
        /// Levels to descend
        #[arg(long, default_value_t = 1)]
        depth: u32,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: super::ReportFormat,
    },
    /// Create a directory and its parents
    Mkdir(NewFile),
    /// Move a file or directory within the container
    Mv {
        #[command(flatten)]
        target: PodPath,
        /// Its new path, as PATH or POD:PATH
        #[arg(value_parser = destination)]
        destination: String,
    },
    /// Remove a file or directory
    Rm {
        #[command(flatten)]
        target: PodPath,
        /// Remove a directory and its contents
        #[arg(short, long)]
        recursive: bool,
    },
    /// Print the changes in a directory
    Watch {
        #[command(flatten)]
        target: PodPath,
        /// Watch subdirectories too
        #[arg(short, long)]
        recursive: bool,
    },
}

/// A path in a pod, and the user whose permissions apply.
#[derive(Debug, Args)]
pub struct PodPath {
    /// The pod and the path in it
    #[arg(value_name = "POD:PATH", value_parser = parse_pod_path)]
    pub location: (String, String),
    /// Container name [default: the pod's default container]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Act as this user; needs the permission to create such a pod [default: the container's]
    #[arg(short, long, value_name = "USER[:GROUP]", value_parser = super::not_blank)]
    pub user: Option<String>,
}

/// A file or directory to create.
#[derive(Debug, Args)]
pub struct NewFile {
    /// The path to create.
    #[command(flatten)]
    pub target: PodPath,
    /// Permission bits, in octal [default: those of a replaced file, else 644 or 755]
    #[arg(short, long, value_parser = parse_octal)]
    pub mode: Option<u32>,
    /// Owner of the new file or directory
    #[arg(long, value_name = "USER[:GROUP]", value_parser = super::not_blank)]
    pub owner: Option<String>,
}

impl File {
    /// Returns the path that the subcommand operates on.
    #[must_use]
    pub fn path(&self) -> &PodPath {
        match self {
            Self::Read(target)
            | Self::Write(NewFile { target, .. })
            | Self::Mkdir(NewFile { target, .. })
            | Self::Stat { target, .. }
            | Self::Ls { target, .. }
            | Self::Mv { target, .. }
            | Self::Rm { target, .. }
            | Self::Watch { target, .. } => target,
        }
    }
}

fn parse_pod_path(text: &str) -> Result<(String, String), String> {
    match text.parse::<Location>()? {
        Location::Pod { pod, path } => Ok((pod, path)),
        Location::Local(_) | Location::Stream => Err("expected POD:PATH".to_owned()),
    }
}

fn destination(text: &str) -> Result<String, String> {
    text.parse::<Location>().map(|_| text.to_owned())
}

fn parse_octal(text: &str) -> Result<u32, String> {
    u32::from_str_radix(text, 8).map_err(|_| "expected an octal mode, such as 644".to_owned())
}
