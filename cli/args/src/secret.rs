//! The arguments of `bossctl secret`. Values come from files or standard input, because other users
//! can see command lines.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

/// The subcommands of `bossctl secret`.
#[derive(Debug, Subcommand)]
pub enum Secrets {
    /// Create a Secret from files or standard input
    Create(CreateSecret),
    /// Add a new encryption key at the top of a sealing key file, which is created if missing; works offline
    NewKey {
        /// The sealing key file that every server reads
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Re-encrypt all Secrets with the newest key in the servers' files
    RotateKey {
        /// How long to wait for completion; the servers continue regardless
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
        wait: Duration,
    },
}

/// Create a Secret from files or standard input.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = true, args = ["from_file", "from_stdin"])]
pub struct CreateSecret {
    /// Name of the Secret
    pub name: String,
    /// Type of the Secret
    #[arg(long = "type", value_name = "WORD", default_value = "Opaque")]
    pub kind: String,
    /// A file to store under its name or under KEY; may be repeated
    #[arg(long, value_name = "[KEY=]FILE")]
    pub from_file: Vec<String>,
    /// Key whose value is read from standard input, without the trailing newline
    #[arg(long, value_name = "KEY")]
    pub from_stdin: Option<String>,
    /// If the Secret exists, replace the values of these keys and keep its others
    #[arg(long)]
    pub replace: bool,
}

impl CreateSecret {
    /// Returns the key and path of each `--from-file`.
    #[must_use]
    pub fn files(&self) -> Vec<(String, PathBuf)> {
        let split = |text: &String| match text.split_once('=') {
            Some((key, path)) => (key.to_owned(), PathBuf::from(path)),
            None => {
                let path = PathBuf::from(text);
                let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
                (name.unwrap_or_default(), path)
            }
        };
        self.from_file.iter().map(split).collect()
    }
}
